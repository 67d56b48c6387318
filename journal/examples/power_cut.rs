//! Appends to a prepare log, cuts the power during a write, and recovers what was reported durable.

use std::error::Error;

use biplane_journal::{Disk, MemoryDisk, QueueId, Wal, WalConfig, WalOutput, recover};
use biplane_wire::{Checksum, ClusterId, Command, GroupId, Op, PrepareHeader, prepare};

const CLUSTER: ClusterId = ClusterId(7);

/// Executes the log's disk requests until none is left.
fn drive(wal: &mut Wal, disk: &mut MemoryDisk, out: &mut Vec<WalOutput>) {
    loop {
        for output in out.drain(..) {
            match output {
                WalOutput::Disk(request) => disk.submit(request),
                WalOutput::Durable { op, .. } => println!("op {op} is durable"),
                WalOutput::Truncated { .. } | WalOutput::Drained { .. } => {}
            }
        }
        let Some(completion) = disk.poll() else {
            return;
        };
        wal.complete(completion, out).expect("the disk works");
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut disk = MemoryDisk::new();
    let config = WalConfig::metadata(QueueId(1), CLUSTER, 1024, 64 << 20);
    let mut out = Vec::new();
    let mut wal = Wal::open(config.clone(), &recover(&config, &disk, Op(0))?, &mut out);

    let mut parent = Checksum::ZERO;
    for op in 1..=3 {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.frame.set_cluster(CLUSTER);
        header.set_group(GroupId::METADATA);
        header.set_op(Op(op));
        header.set_parent(parent);
        let prepare = prepare::build_with_body(header, b"body");
        parent = prepare.header::<PrepareHeader>().frame.checksum();
        if op == 3 {
            // The disk executes one more step: the write, but not its sync.
            disk.halt_after(disk.steps_done() + 1);
        }
        wal.append(prepare, &mut out)?;
        drive(&mut wal, &mut disk, &mut out);
    }

    println!(
        "the power fails with {} unsynced write",
        disk.unsynced().len()
    );
    disk.crash_losing_all();
    let head = recover(&config, &disk, Op(0))?.head();
    println!("the recovered log ends at op {head}");
    assert_eq!(head, Op(2));
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
