//! Autopilot with voters that are broken, retiring or removed.

use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;

use super::*;

fn with_spare() -> ClusterLayout {
    ClusterLayout { has_autopilot: true, ..ClusterLayout::plain(3) }
}

#[test]
fn broken_voters_are_replaced_despite_a_slow_replica() {
    let layout = ClusterLayout { has_replica: true, has_relays: true, ..with_spare() };
    with_cluster(layout, |site, _| {
        for fault in [Fault::HungDisk, Fault::Crashing] {
            let victim = site.repair().voters()[1];
            let slow = site.inject(Fault::Delayed(Duration::from_millis(1200)), 4);
            let broken = site.inject(fault, victim);
            wait::until("the spare takes over", || {
                site.endure(&broken, Duration::from_millis(500));
                let voters = site.status().voters();
                voters.len() == 3 && !voters.contains(&victim)
            });
            site.clear(broken);
            site.clear(slow);
        }
    });
}

#[test]
fn spare_takes_over_from_a_retiring_voter() {
    with_cluster(with_spare(), |site, voters| {
        site.kill(voters[1]);
        site.set(voters[1], "autopilot-retire", "true");
        site.spawn(voters[1]);
        let exit = site.server(voters[1]).wait_exit(wait::DEADLINE);
        assert!(exit.is_some_and(|exit| exit.success()), "{exit:?}");

        wait::until("the removal has followed the promotion", || {
            [voters[0], voters[2], 3]
                .iter()
                .any(|at| site.server(*at).log_text().contains("has 4 voters and needs 3"))
        });
        assert_eq!(site.status().voters().len(), 3);
    });
}

#[test]
fn removed_member_obeys_sigterm_while_it_restarts() {
    with_cluster(with_spare(), |site, voters| {
        // An unfinished request prolongs the shutdown.
        let mut client =
            TcpStream::connect(site.endpoints[voters[1]].replace("http://", "")).unwrap();
        client
            .write_all(b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{")
            .unwrap();
        site.until_ok(&["member", "remove", &format!("m{}", voters[1])]);
        site.wait_log(voters[1], "closing etcd server");
        site.server(voters[1]).stop();
    });
}

#[test]
fn rejoining_member_keeps_its_service_running() {
    with_cluster(with_spare(), |site, voters| {
        let path = site.dir().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        manager.set_read_timeout(Some(wait::DEADLINE)).unwrap();
        let (sender, notices) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 64];
            while let Ok(count) = manager.recv(&mut bytes)
                && sender.send(bytes[..count].to_vec()).is_ok()
            {}
        });

        let member = voters[1];
        site.kill(member);
        site.members[member].env.extend([
            ("NOTIFY_SOCKET", path.display().to_string()),
            ("WATCHDOG_USEC", "1000000".to_owned()),
        ]);
        site.repair();
        site.until_ok(&["member", "remove", &format!("m{member}")]);
        site.wait_log(member, "closing etcd server");

        // Without its peers, the new run cannot complete its startup.
        (0..4).filter(|at| *at != member).for_each(|at| site.kill(at));
        site.wait_log(member, "rejoining as a new member");
        assert!(notices.try_iter().all(|notice| notice != b"STOPPING=1"));
        assert_eq!(notices.iter().filter(|notice| notice == b"WATCHDOG=1").take(3).count(), 3);
    });
}
