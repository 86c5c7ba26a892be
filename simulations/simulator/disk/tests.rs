//! Tests a node's log on a disk that fails one sync and then loses power.
use orbweb_ownership::replay::RecoveredState;
use orbweb_protocol::disk::{FORMAT, Members, Record, SegmentHeader};
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::SlotSnapshot;
use orbweb_wal::DataDirContents;
use orbweb_wal::DiskLog;
use rand::SeedableRng;

use super::*;

/// A slot snapshot that contains only one applied operation id.
fn snapshot(slot: u16, number: u64) -> SlotSnapshot {
    let applied = vec![OperationId { requester: Incarnation(1), number }];
    let (streams, detached, keys, users) = (vec![], vec![], vec![], vec![]);
    SlotSnapshot { slot: Slot(slot), applied, streams, detached, keys, users, extensions: None }
}

fn slot_record(slot: u16) -> Record {
    Record::Slot { promised: Epoch::NONE, part: 0, parts: 1, snapshot: snapshot(slot, 1) }
}

#[test]
fn data_synced_after_a_failed_sync_survives_a_power_loss() {
    for seed in 0..50 {
        let disk = Disk::default();
        let node = "n1".parse().expect("a valid node name");
        let header = SegmentHeader {
            format: FORMAT,
            cluster: String::new(),
            slots: 4,
            node,
            cluster_time_ms: 0,
            first_file_of_run: 1,
        };
        let mut log =
            DiskLog::new(disk.clone(), header, &RecoveredState::default()).expect("an empty disk");
        let mut write = |record| log.write(vec![record], Default::default(), &Members::default());
        write(slot_record(1)).expect("the write succeeds");
        disk.set_fault(Some(Fault::BrokenOnce));
        write(slot_record(2)).expect_err("the sync fails");
        write(Record::MergedSnapshot { snapshot: snapshot(1, 2), from_owner: true })
            .expect("the next write succeeds");
        disk.complete_sync();
        disk.lose_power(&mut StdRng::seed_from_u64(seed));
        let DataDirContents { on_disk: recovered, .. } =
            DataDirContents::read(&disk).expect("the disk is readable");
        let applied = recovered.slot_data().map(|(_, data)| data.applied().last(Incarnation(1)));
        assert_eq!(applied.collect::<Vec<_>>(), [2], "seed {seed}");
    }
}
