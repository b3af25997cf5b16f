// SPDX-License-Identifier: Apache-2.0
//! Decides which requests are traced, like the samplers of the OpenTelemetry SDKs.

use larder_core::{
    Random,
    request::{FrontEnd, RequestInfo, RequestTrace, TraceContext},
};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Sampler {
    /// Whether the client's decision applies if it sent one.
    pub(crate) is_parent_based: bool,
    /// The share of the other requests that is traced, from 0 to 1.
    pub(crate) ratio: f64,
}

impl Sampler {
    /// Returns a new span if the request is to be traced. Requests of peers, health checks and
    /// commands join a trace but never start one: they would drown the requests of applications.
    pub(crate) fn sample(
        self,
        info: &RequestInfo,
        parent: Option<TraceContext>,
        random: &Random,
    ) -> Option<RequestTrace> {
        if parent.is_none() && (info.front_end == FrontEnd::Peer || info.is_administrative()) {
            return None;
        }
        let new_id = || u128::from(random.next()) << 64 | u128::from(random.next().max(1));
        let trace_id = parent.map_or_else(new_id, |parent| parent.trace_id);
        let is_sampled = match parent {
            Some(parent) if self.is_parent_based => parent.is_sampled,
            // Decide by the id, so that all nodes with the same ratio agree.
            _ => self.ratio >= 1.0 || (trace_id as u64 as f64) < self.ratio * u64::MAX as f64,
        };
        is_sampled.then(|| RequestTrace {
            context: TraceContext { trace_id, span_id: random.next().max(1), is_sampled },
            parent_id: parent.map(|parent| parent.span_id),
        })
    }
}

#[cfg(test)]
mod tests {
    use larder_core::request::RequestClass;

    use super::*;

    /// Returns how many of 1000 requests are traced.
    fn traced(
        is_parent_based: bool,
        ratio: f64,
        front_end: FrontEnd,
        parent: Option<bool>,
    ) -> usize {
        let sampler = Sampler { is_parent_based, ratio };
        let random = Random::seeded(1);
        let info =
            RequestInfo { front_end, class: RequestClass::Read, operation: "", requester: None };
        let parent = parent.map(|is_sampled| TraceContext { trace_id: 1, span_id: 2, is_sampled });
        (0..1000).filter_map(|_| sampler.sample(&info, parent, &random)).count()
    }

    #[test]
    fn parent_decides_only_for_a_parent_based_sampler() {
        assert_eq!(traced(true, 0.0, FrontEnd::S3, Some(true)), 1000);
        assert_eq!(traced(true, 1.0, FrontEnd::S3, Some(false)), 0);
        assert_eq!(traced(false, 0.0, FrontEnd::S3, Some(true)), 0);
        assert_eq!(traced(false, 1.0, FrontEnd::S3, Some(false)), 1000);
    }

    #[test]
    fn ratio_applies_to_new_traces_which_peers_never_start() {
        assert!((200..300).contains(&traced(true, 0.25, FrontEnd::Fuse, None)));
        assert_eq!(traced(true, 1.0, FrontEnd::Peer, None), 0);
    }

    #[test]
    fn a_span_joins_its_parent_and_all_nodes_decide_alike() {
        let sampler = Sampler { is_parent_based: false, ratio: 0.5 };
        let front_end = FrontEnd::Peer;
        let class = RequestClass::Read;
        let info = RequestInfo { front_end, class, operation: "", requester: None };
        for seed in 0..20 {
            let sample = |trace_id| {
                let parent = TraceContext { trace_id, span_id: 2, is_sampled: false };
                sampler.sample(&info, Some(parent), &Random::seeded(seed))
            };
            let RequestTrace { context, parent_id } = sample(1 << 62).unwrap();
            assert_eq!((context.trace_id, context.is_sampled, parent_id), (1 << 62, true, Some(2)));
            assert_ne!(context.span_id, 2);
            assert!(sample(3 << 62).is_none());
        }
    }
}
