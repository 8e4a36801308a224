//! The `quoin_witness_*` metrics.

use quoin_cluster::witness::{WitnessState, WitnessStatus};
use quoin_metrics::MetricsPage;

pub(super) fn write(page: &mut MetricsPage, status: Option<&WitnessStatus>, is_learner: bool) {
    let state = status.map(|status| status.state);
    let help = "Whether the cluster has a witness.";
    page.gauge("quoin_witness_configured", f64::from(state.is_some()), help);

    let is_needed = !is_learner && state.is_some_and(|state| state != WitnessState::Unused);
    let help = "Whether this member is one of an even number of voters that have a witness.";
    page.gauge("quoin_witness_needed", f64::from(is_needed), help);
    let help = "Whether this member's last read and write of the witness succeeded.";
    page.gauge("quoin_witness_ready", f64::from(state == Some(WitnessState::Ready)), help);

    let excluded = status.map_or(0, |status| status.excluded.len());
    let help = "The number of voters that the witness lets the cluster continue without.";
    page.gauge("quoin_witness_excluded_voters", excluded as f64, help);

    let is_pending = status.is_some_and(|status| status.is_tombstone_pending);
    let help = "Whether this recovered member has failed to retire the former members' record.";
    page.gauge("quoin_witness_tombstone_pending", f64::from(is_pending), help);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the values of `configured`, `needed`, `ready` and `excluded_voters`.
    fn values(state: Option<WitnessState>, excluded: Vec<u64>, is_learner: bool) -> String {
        let (url, error) = (String::new(), String::new());
        let status = state.map(|state| WitnessStatus {
            url,
            state,
            excluded,
            error,
            is_tombstone_pending: false,
        });
        let mut page = MetricsPage::default();
        write(&mut page, status.as_ref(), is_learner);
        let page = page.finish();
        let value = |name| {
            let prefix = format!("quoin_witness_{name} ");
            page.lines().find_map(|line| line.strip_prefix(&prefix)).expect("it is exported")
        };
        ["configured", "needed", "ready", "excluded_voters"].map(value).join(" ")
    }

    #[test]
    fn only_voters_of_an_even_cluster_need_the_witness() {
        assert_eq!(values(None, vec![], false), "0 0 0 0");
        assert_eq!(values(Some(WitnessState::Unused), vec![], false), "1 0 0 0");
        assert_eq!(values(Some(WitnessState::Pending), vec![], true), "1 0 0 0");
        assert_eq!(values(Some(WitnessState::Unreachable), vec![], false), "1 1 0 0");
        assert_eq!(values(Some(WitnessState::Ready), vec![7], false), "1 1 1 1");
    }
}
