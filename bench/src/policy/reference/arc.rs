// SPDX-License-Identifier: Apache-2.0
//! ARC (Megiddo and Modha, FAST 2003): one queue for objects read once and one for objects read
//! repeatedly, each with a ghost queue. A ghost hit shifts the target split between the two by a
//! multiple of the object's size.

use super::{
    Cache,
    queue::{Object, Queue},
};
use crate::policy::trace::Request;

/// An ARC cache: four queues and the adaptive target size.
#[derive(Debug)]
pub struct Arc {
    capacity: u64,
    once: Queue,
    again: Queue,
    once_ghost: Queue,
    again_ghost: Queue,
    once_target: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GhostHit {
    Never,
    InOnceGhost,
    InAgainGhost,
}

impl Arc {
    /// Creates an empty cache of `capacity` bytes.
    #[must_use]
    pub fn new(capacity: u64) -> Self {
        Self {
            capacity,
            once: Queue::new(),
            again: Queue::new(),
            once_ghost: Queue::new(),
            again_ghost: Queue::new(),
            once_target: 0.0,
        }
    }

    fn check_ghosts(&mut self, name: u64, size: u64) -> GhostHit {
        let once = self.once_ghost.bytes() as f64;
        let again = self.again_ghost.bytes() as f64;
        let size = size as f64;
        if self.once_ghost.remove(name).is_some() {
            self.once_target =
                (self.once_target + size * (again / once).max(1.0)).min(self.capacity as f64);
            GhostHit::InOnceGhost
        } else if self.again_ghost.remove(name).is_some() {
            self.once_target = (self.once_target - size * (once / again).max(1.0)).max(0.0);
            GhostHit::InAgainGhost
        } else {
            GhostHit::Never
        }
    }

    fn evict(&mut self, seen: GhostHit, size: u64) {
        if seen == GhostHit::Never {
            let once = self.once.bytes() + self.once_ghost.bytes();
            if once + size > self.capacity {
                if self.once_ghost.pop().is_none() {
                    self.once.pop();
                    return;
                }
            } else if once + self.again.bytes() + self.again_ghost.bytes() >= 2 * self.capacity {
                self.again_ghost.pop();
            }
        }
        self.replace(seen);
    }

    fn replace(&mut self, seen: GhostHit) {
        let once = self.once.bytes() as f64;
        let over =
            once > self.once_target || (once == self.once_target && seen == GhostHit::InAgainGhost);
        if (once > 0.0 && over) || self.again.bytes() == 0 {
            if let Some(evicted) = self.once.pop() {
                self.once_ghost.push(evicted);
            }
        } else if let Some(evicted) = self.again.pop() {
            self.again_ghost.push(evicted);
        }
    }
}

impl Cache for Arc {
    fn read(&mut self, request: Request) -> bool {
        let Request { name, size } = request;
        if let Some(object) = self.once.remove(name) {
            self.again.push(object);
            return true;
        }
        if self.again.touch(name) {
            return true;
        }
        if size > self.capacity {
            return false;
        }
        let seen = self.check_ghosts(name, size);
        while self.once.bytes() + self.again.bytes() + size > self.capacity {
            self.evict(seen, size);
        }
        let queue = if seen == GhostHit::Never { &mut self.once } else { &mut self.again };
        queue.push(Object::fresh(name, size));
        false
    }
}
