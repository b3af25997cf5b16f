// SPDX-License-Identifier: Apache-2.0
//! Limits that several classes share: a quota, or an amount of pinned data.
//!
//! A content has one class, but its settings may come from several rules. So the classes that
//! inherit one rule's quota or pin count in one *account*. By default a class has its own.

use super::class::ContentClass;

/// The account in which the pinned bytes of a class count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PinAccount {
    /// All classes that share their `pin_bytes` have the same id.
    pub id: ContentClass,
    /// What this class may expect to keep. When the account is overdrawn, only the class that
    /// exceeds this amount by most loses pages.
    pub entitled_bytes: u64,
}

/// What a class or an account holds, and what fills in progress have reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, derive_more::AddAssign)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    pub(super) reserved: u64,
    pub(super) files: u64,
    pub(super) reserved_files: u64,
}

/// The position of an account in [`Accounts`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AccountIndex(usize);

/// The usage of all accounts of one kind.
#[derive(Debug, Default)]
pub(super) struct Accounts(Vec<Account>);

/// The usage of the classes that share one limit.
#[derive(Debug)]
struct Account {
    /// `None` for the account that a single class has to itself.
    id: Option<ContentClass>,
    usage: Usage,
}

impl Accounts {
    /// Adds a class with this `usage` to the account `id`, or to one of its own.
    pub(super) fn join(&mut self, id: Option<ContentClass>, usage: Usage) -> AccountIndex {
        let known = self.0.iter().position(|account| id.is_some() && account.id == id);
        let at = known.unwrap_or_else(|| {
            self.0.push(Account { id, usage: Usage::default() });
            self.0.len() - 1
        });
        self.0[at].usage += usage;
        AccountIndex(at)
    }

    pub(super) fn usage(&self, account: AccountIndex) -> Usage {
        self.0[account.0].usage
    }

    pub(super) fn usage_mut(&mut self, account: AccountIndex) -> &mut Usage {
        &mut self.0[account.0].usage
    }
}
