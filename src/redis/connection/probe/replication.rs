//! Reads a server's place in replication from its `INFO`, for the proof that a failover has lost nothing (G11).

use super::info::Info;
use crate::protocol::set::succession::{Replication, Role};
use crate::redis::wire::address::HostAndPort;

/// A client connects to no more of a master's replicas than this.
const MAX_REPLICAS: usize = 16;

/// Returns `None` if a field is missing.
pub(crate) fn replication(info: &Info) -> Option<Replication> {
    let number = |name| info.text(name)?.parse::<i64>().ok();
    let role = match (info.text("role")?, info.text("slave_read_only")) {
        ("master", _) => Role::Master,
        (_, Some("1")) => Role::ReadOnlyReplica,
        _ => Role::WritableReplica,
    };
    // The offset is -1 if the server continues no history.
    let branch = number("second_repl_offset").filter(|offset| *offset >= 0);
    Some(Replication {
        run_id: info.text("run_id")?.into(),
        role,
        id: info.text("master_replid")?.into(),
        continues: info.text("master_replid2").map(Into::into).zip(branch),
        offset: number("master_repl_offset")?,
        has_evicted: info.number("evicted_keys") != Some(0),
    })
}

/// Returns the addresses that a master's replicas have announced.
pub(crate) fn replicas(info: &Info) -> Vec<HostAndPort> {
    let address = |line: &str| {
        let field = |name| line.split(',').find_map(|field| field.strip_prefix(name));
        Some((field("ip=")?.into(), field("port=")?.parse().ok()?))
    };
    (0..MAX_REPLICAS)
        .filter_map(|number| address(info.text(&format!("slave{number}"))?))
        .collect()
}

/// Returns the configuration epoch of the master that gave this reply to `CLUSTER NODES`, and those of the other masters with slots.
pub(crate) fn cluster_epochs(nodes: &str) -> Option<(u64, Vec<u64>)> {
    let (mut own, mut others) = (None, Vec::new());
    for line in nodes.lines() {
        // Only a master has fields behind the state of its link: its slots.
        let [_, _, flags, _, _, _, epoch, _, _, ..] = line.splitn(9, ' ').collect::<Vec<_>>()[..] else {
            continue;
        };
        let epoch = epoch.parse().ok()?;
        if flags.split(',').any(|flag| flag == "myself") {
            own = Some(epoch);
        } else {
            others.push(epoch);
        }
    }
    Some((own?, others))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_masters_with_slots_have_epochs() {
        let nodes = "b :2@3 myself,master - 0 0 9 connected 0-5 7\nc :4@5 master,fail - 0 0 8 disconnected\n\
                     a :1@6 slave b 0 0 9 connected\nd :7@8 master - 0 0 2 connected 6\n";
        assert_eq!(cluster_epochs(nodes), Some((9, vec![2])));
    }

    #[test]
    fn reads_a_promoted_master() {
        let info = Info::read(
            "run_id:b\r\nrole:master\r\nslave0:ip=::1,port=7,state=online\r\nslave1:ip=a\r\nmaster_replid:y\r\nmaster_replid2:x\r\n\
             master_repl_offset:20\r\nsecond_repl_offset:11\r\n",
        );
        let server = replication(&info).unwrap();
        assert_eq!((server.role, server.offset), (Role::Master, 20));
        assert_eq!(server.continues, Some(("x".into(), 11)));
        assert!(
            server.has_evicted,
            "a server that does not say may have evicted keys"
        );
        assert_eq!(replicas(&info), [("::1".into(), 7)]);
    }
}
