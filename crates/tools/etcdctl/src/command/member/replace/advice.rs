//! The command that `member replace` gives the operator to continue a run.

use quoin_diagnose::shell_quote;

use super::plan::{FinalRole, ReplaceRequest};
use crate::target;

/// Returns the command that continues `request`.
pub(super) fn command_line(request: &ReplaceRequest) -> String {
    let option = |name: &str, value: &str| format!(" --{name}={}", shell_quote(value.as_bytes()));
    let mut line = target::command("member replace ");
    line += &shell_quote(request.argument.as_bytes());
    line += &option("peer-urls", &request.peer_urls.join(","));
    line.extend(request.force_id.map(|id| format!(" --force-id={id:x}")));
    line.extend(request.cluster_id.map(|id| format!(" --cluster-id={id:x}")));
    line + match request.role {
        FinalRole::Voter => "",
        FinalRole::Learner => " --learner",
        FinalRole::Replica => " --read-replica",
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn command_repeats_the_request() {
        let request = ReplaceRequest {
            argument: "m3".to_owned(),
            peer_urls: vec!["http://m3:2380".to_owned()],
            role: FinalRole::Voter,
            force_id: Some(0xa),
            cluster_id: Some(0xb),
        };
        let rest = "member replace m3 --peer-urls=http://m3:2380 --force-id=a --cluster-id=b";
        assert_eq!(command_line(&request), format!("etcdctl {rest}"));
    }
}
