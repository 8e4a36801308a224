//! Asks the members for the URL of their continuous backup.
//!
//! Each member reports only its own URL, and only to root.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::join_all;
use quoin_api::quoinpb::{MemberState, MemberStatesRequest};
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_gocompat::one_line;

use crate::command::survey::survey_listed;
use crate::globals::Globals;

/// Returns the one URL to which the responding members back up, and prints it.
pub(super) async fn ask(globals: &Globals) -> Result<String, Exit> {
    let survey = survey_listed(globals).await?;
    let request = MemberStatesRequest { local_only: true };
    let links = survey.links.values();
    let responses = join_all(links.map(|it| it.client.member_states(&it.endpoint, request))).await;
    let states = responses.into_iter().flatten().flat_map(|response| response.members);

    let url = choose(&states.collect::<Vec<_>>());
    let url = url.map_err(|reason| Exit::failure(format!("{reason}; pass --from")))?;
    output::eprint(&format!("The members back up to {}\n", one_line(url.as_bytes())));
    Ok(url)
}

fn choose(states: &[MemberState]) -> Result<String, String> {
    let urls = states.iter().map(|state| state.backup_url.as_str());
    let urls: BTreeSet<&str> = urls.filter(|url| !url.is_empty()).collect();
    match Vec::from_iter(urls).as_slice() {
        [url] if url.strip_prefix("file://").is_some_and(|path| !Path::new(path).is_dir()) => {
            let url = one_line(url.as_bytes());
            Err(format!("the members back up to {url}, which is not readable on this machine"))
        }
        [url] => Ok((*url).to_owned()),
        [] if states.iter().any(|state| state.has_backup) => {
            Err("the members tell their backup's URL only to root, and not in older releases"
                .into())
        }
        [] => Err("no member that responds has a continuous backup".to_owned()),
        urls => {
            let urls = one_line(urls.join(", ").as_bytes());
            Err(format!("the members back up to different URLs: {urls}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_backup(url: &str) -> MemberState {
        MemberState { has_backup: true, backup_url: url.to_owned(), ..MemberState::default() }
    }

    #[test]
    fn only_a_url_on_which_the_members_agree_is_used() {
        let [a, b, hidden] = ["s3://a", "s3://b", ""].map(with_backup);
        let without = MemberState::default();
        assert_eq!(choose(&[without.clone(), a.clone(), a.clone()]).unwrap(), "s3://a");

        assert!(choose(&[a, b]).unwrap_err().ends_with("different URLs: s3://a, s3://b"));
        let elsewhere = with_backup("file:///dev/null/backup");
        assert!(choose(&[elsewhere]).unwrap_err().contains("not readable on this machine"));
        assert!(choose(&[hidden]).unwrap_err().contains("only to root"));
        assert!(choose(&[without]).unwrap_err().starts_with("no member"));
    }
}
