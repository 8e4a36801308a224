//! Golden scripts for the lessor, and a randomized comparison with a simple model.
//!
//! Each file in `scripts/` is a sequence of blocks separated by blank lines. A block has comments,
//! commands, a `---` line and the expected output. A tick is 100 ms and the minimum TTL is 2 s. Set
//! `UPDATE_SCRIPTS=1` to overwrite the expected output, then review the diff.
//!
//! Commands:
//!
//! ```text
//! lead EXTENSION [ID=TTL[:LEFT]]...   become leader with these leases; EXTENSION is in ticks
//! grant ID TTL      revoke ID         renew ID      time ID       list
//! wait TICKS        due               end ID        refuse ID
//! checkpoints [LIMIT]                 propose the due checkpoints as the next entry
//! apply ID=LEFT INDEX                 apply a checkpoint entry
//! ```

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use super::{InheritedLease, LeaseClock, Lessor, Renewal};

fn clock() -> LeaseClock {
    LeaseClock::new(100, 2, 100)
}

#[test]
fn scripts() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
    let entries = fs::read_dir(&dir).expect("the scripts are part of the crate");
    let mut paths: Vec<_> =
        entries.map(|entry| entry.expect("the directory entry is readable").path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let script = fs::read_to_string(&path).expect("the script is readable UTF-8");
        let output = run_script(&script);
        if env::var_os("UPDATE_SCRIPTS").is_some() {
            fs::write(&path, output).expect("the script can be written");
        } else {
            assert_eq!(output, script, "{}: set UPDATE_SCRIPTS=1 to accept", path.display());
        }
    }
}

fn run_script(script: &str) -> String {
    let lessor = Lessor::promoted(clock(), 0, 0, std::iter::empty());
    let mut runner = Runner { lessor, now: 0, index: 0 };
    let run_block = |block: &str| {
        let input = block.split("\n---").next().expect("a split has a first part").to_owned();
        let mut output = String::new();
        for command in input.lines().filter(|line| !line.starts_with('#')) {
            writeln!(output, "{}", runner.run(command)).expect("writing to a String cannot fail");
        }
        format!("{input}\n---\n{}", output.trim_end())
    };
    let blocks: Vec<String> = script.trim_end().split("\n\n").map(run_block).collect();
    blocks.join("\n\n") + "\n"
}

struct Runner {
    lessor: Lessor,
    now: u64,
    /// Index of the last log entry.
    index: u64,
}

impl Runner {
    fn run(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split_whitespace().collect();
        let now = self.now;
        match words[..] {
            ["lead", extension, ref leases @ ..] => {
                let grants: Vec<InheritedLease> = leases.iter().map(|lease| grant(lease)).collect();
                let extension = number(extension).unsigned_abs();
                self.lessor = Lessor::promoted(clock(), now, extension, grants.into_iter());
                "ok".to_owned()
            }
            ["grant", id, ttl] => {
                self.lessor.granted(number(id), number(ttl), now);
                "ok".to_owned()
            }
            ["revoke", id] => {
                self.lessor.revoked(number(id));
                "ok".to_owned()
            }
            ["renew", id] => match self.lessor.renew(number(id), now) {
                Renewal::Done(ttl_s) => format!("ttl={ttl_s}"),
                Renewal::MustClear => "must clear".to_owned(),
                Renewal::Expired => "expired".to_owned(),
                Renewal::Unknown => "unknown".to_owned(),
            },
            ["time", id] => self.lessor.time(number(id), now).map_or_else(
                || "unknown".to_owned(),
                |time| format!("{} of {}", time.remaining_s, time.granted_s),
            ),
            ["list"] => format!("{:?}", self.lessor.by_deadline()),
            ["wait", ticks] => {
                self.now += number(ticks).unsigned_abs();
                format!("tick {}", self.now)
            }
            ["due"] => format!("{:?}", self.lessor.expired(now).collect::<Vec<_>>()),
            ["end", id] => {
                self.lessor.revoking(number(id));
                "ok".to_owned()
            }
            ["refuse", id] => {
                self.lessor.revoke_rejected(number(id), now);
                "ok".to_owned()
            }
            ["checkpoints"] => self.checkpoints(usize::MAX),
            ["checkpoints", limit] => {
                self.checkpoints(usize::try_from(number(limit)).expect("a limit is not negative"))
            }
            ["apply", checkpoint, index] => {
                let (id, left) = checkpoint.split_once('=').expect("ID=LEFT");
                let index = number(index).unsigned_abs();
                self.lessor.checkpointed(number(id), number(left), index, now);
                "ok".to_owned()
            }
            _ => panic!("unknown command: {command}"),
        }
    }

    fn checkpoints(&mut self, limit: usize) -> String {
        if !self.lessor.wants_checkpoint(self.now) {
            return "none wanted".to_owned();
        }
        let taken = self.lessor.take_checkpoints(self.now, limit);
        if taken.is_empty() {
            return "none".to_owned();
        }
        self.index += 1;
        self.lessor.checkpoint_proposed(&taken, self.index);
        let list: Vec<String> = taken.iter().map(|(id, left)| format!("{id}={left}")).collect();
        format!("entry {}: {}", self.index, list.join(" "))
    }
}

fn grant(text: &str) -> InheritedLease {
    let (id, time) = text.split_once('=').expect("ID=TTL");
    let (ttl, left) = time.split_once(':').unwrap_or((time, "0"));
    InheritedLease { id: number(id), ttl_s: number(ttl), remaining_s: number(left) }
}

fn number(text: &str) -> i64 {
    text.parse().expect("a number")
}

/// Reference model that stores each lease's last grant or renewal tick and its TTL.
#[derive(Default)]
struct Model {
    leases: BTreeMap<i64, (u64, i64)>,
    revoking: BTreeMap<i64, ()>,
}

impl Model {
    /// Returns the leases that are allowed to expire, because their TTL has elapsed.
    fn may_expire(&self, now: u64) -> Vec<i64> {
        let may_expire = self.leases.iter().filter(|(id, (from, ttl_s))| {
            let ticks = u64::try_from(*ttl_s).expect("the TTL is positive") * 10;
            from + ticks <= now && !self.revoking.contains_key(id)
        });
        may_expire.map(|(id, _)| *id).collect()
    }

    /// Returns the leases that must expire, because their TTL and the grace period have elapsed.
    fn must_expire(&self, now: u64) -> Vec<i64> {
        self.may_expire(now.saturating_sub(2))
    }
}

#[test]
fn leases_expire_neither_early_nor_late() {
    for seed in 1..=200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut lessor = Lessor::promoted(clock(), 0, 0, std::iter::empty());
        let mut model = Model::default();
        let mut now = 0;
        for _ in 0..400 {
            let id = random.i64(0..20);
            match random.u64(..10) {
                0..3 => {
                    let ttl_s = random.i64(2..92);
                    if let Entry::Vacant(free) = model.leases.entry(id) {
                        lessor.granted(id, ttl_s, now);
                        free.insert((now, ttl_s));
                    }
                }
                3..5 => {
                    let renewal = lessor.renew(id, now);
                    let is_over = model.must_expire(now).contains(&id);
                    let is_known = model.leases.contains_key(&id);
                    let revoking = model.revoking.contains_key(&id);
                    match renewal {
                        Renewal::Unknown => assert!(!is_known, "seed {seed}"),
                        Renewal::Expired => {
                            assert!(revoking || model.may_expire(now).contains(&id), "seed {seed}");
                        }
                        Renewal::Done(_) | Renewal::MustClear => {
                            assert!(is_known && !revoking && !is_over, "seed {seed}");
                            model.leases.entry(id).and_modify(|lease| lease.0 = now);
                        }
                    }
                }
                5 => {
                    lessor.revoked(id);
                    model.leases.remove(&id);
                    model.revoking.remove(&id);
                }
                6 => {
                    let first = lessor.expired(now).next();
                    if let Some(id) = first {
                        lessor.revoking(id);
                        model.revoking.insert(id, ());
                    }
                }
                7 => {
                    for (id, left_s) in lessor.take_checkpoints(now, 4) {
                        let (from, ttl_s) = model.leases[&id];
                        let passed_s =
                            i64::try_from((now - from) / 10).expect("the elapsed time fits in i64");
                        assert!(left_s == 0 || left_s >= ttl_s - passed_s, "seed {seed}");
                    }
                }
                _ => now += random.u64(..60),
            }
            let mut due: Vec<i64> = lessor.expired(now).collect();
            due.sort_unstable();
            let possible = model.may_expire(now);
            assert!(
                due.iter().all(|id| possible.contains(id)),
                "seed {seed}: a lease in {due:?} expired early"
            );
            let certain = model.must_expire(now);
            assert!(
                certain.iter().all(|id| due.contains(id)),
                "seed {seed}: {due:?} lacks an expired lease"
            );
            assert_eq!(lessor.by_deadline().len(), model.leases.len(), "seed {seed}");
        }
    }
}

#[test]
fn maximum_ttl_does_not_overflow() {
    let mut lessor = Lessor::promoted(clock(), 0, 0, std::iter::empty());
    lessor.granted(1, 9_000_000_000, u64::MAX / 2);
    lessor.granted(2, i64::MAX, u64::MAX - 5);
    lessor.granted(3, i64::MIN, u64::MAX - 5);
    assert_eq!(lessor.expired(u64::MAX - 1).collect::<Vec<_>>(), [1, 2, 3]);
    let left = lessor.time(1, u64::MAX / 2).map(|time| time.remaining_s);
    assert_eq!(left, Some(8_999_999_999));
}
