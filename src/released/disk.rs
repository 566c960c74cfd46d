//! The released paths in `paxos_ssh::disk`.

pub use crate::disk::log::{memory, reader, writer};
pub use crate::disk::snapshots::{
    backup, reader as snapshot_reader, thread as snapshot_thread, worker as snapshot_worker,
};
pub use paxos_ssh_server::disk::{
    LAZY_SYNC, LOG_WRITER_LOOP, Log, LogDamage, LogError, LogEvent, LogOwner, ReadBack, watched,
    watched_reader,
};

pub mod engine {
    pub use paxos_ssh_server::disk::engine::MemoryEngine;
}
pub mod files {
    pub use paxos_ssh_server::disk::files::{Handle, Kernel, Storage};
}
pub mod log {
    pub use paxos_ssh_server::disk::log::{
        DiskLog, LogSettings, exists, is_in_use, open, open_stepped, open_with, survey,
    };

    pub mod memory {
        pub use paxos_ssh_server::disk::log::memory::{MemoryDisk, MemoryLog};
    }
    pub mod reader {
        pub use paxos_ssh_server::disk::log::reader::Reader;
    }
    pub mod writer {
        pub use paxos_ssh_server::disk::log::writer::{Failure, Removal, Spare, Step, Writer};
    }
}
pub mod read_ahead {
    pub use paxos_ssh_server::disk::read_ahead::read_ahead;
}
pub mod snapshots {
    pub use paxos_ssh_server::disk::snapshots::{
        Loaded, NoSnapshots, PIECE_BYTES, PieceWanted, RebuildStep, Snapshot, SnapshotEvent,
        SnapshotHead, SnapshotPiece, Snapshots, StoreView,
    };

    pub mod backup {
        pub use paxos_ssh_server::disk::snapshots::backup::{
            BackupFile, SnapshotStream, digest_text, is_snapshot, restore,
        };
    }
    pub mod reader {
        pub use paxos_ssh_server::disk::snapshots::reader::{
            Checked, SnapshotError, check, lacks_rows,
        };
    }
    pub mod thread {
        pub use paxos_ssh_server::disk::snapshots::thread::{
            DiskSnapshots, open, open_stepped, watched,
        };
    }
    pub mod worker {
        pub use paxos_ssh_server::disk::snapshots::worker::SnapshotWorker;
    }
}
