//! Reads the members' states from any release of quoin, for `status` and `diagnose`.

use std::collections::BTreeMap;

use quoin_api::error::Error as EtcdError;
use quoin_api::quoinpb::{AssessResponse, MemberStatesRequest, MemberStatesResponse};
use quoin_client::{Client, Code, Error};
use quoin_health::HealthEvidence;

/// Returns the states that `endpoint` reports, and by ID any evidence of the members' health.
pub(crate) async fn read_states(
    client: &Client,
    endpoint: &str,
    request: MemberStatesRequest,
) -> Result<(MemberStatesResponse, BTreeMap<u64, HealthEvidence>), Error> {
    match client.assess(endpoint, request).await {
        Ok(AssessResponse { states, evidence, .. }) => {
            let by_id = evidence.into_iter().map(|it| (it.member_id, it.into()));
            Ok((states.unwrap_or_default(), by_id.collect()))
        }
        // An older learner rejects an unknown method as it does most known ones.
        Err(error)
            if error.code() == Some(Code::Unimplemented)
                || matches!(error, Error::Server(EtcdError::NotSupportedForLearner)) =>
        {
            Ok((client.member_states(endpoint, request).await?, BTreeMap::new()))
        }
        Err(error) => Err(error),
    }
}
