//! Makes the disk or the clock of a running node fail, through the library that the random test preloads.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use super::node::Node;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../chaos/shim.c");
/// Field offsets in the shim's `struct control`.
const CLOCK_STEP_NS: u64 = 0;
const SYNC_DELAY_US: u64 = 8;
const DISK_HANGS: u64 = 64;
const DISK_IS_UNREADABLE: u64 = 72;
const MARK_IS_UNREADABLE: u64 = 96;

pub struct FailingDisk {
    control: File,
}

impl FailingDisk {
    /// Takes effect at the node's next start. The disk is initially healthy.
    pub fn attach(node: &mut Node) -> Self {
        let [library, control] = ["shim.so", "control"].map(|name| node.home.join(name));
        let compiled = Command::new("cc").args(["-shared", "-fPIC", SOURCE, "-ldl", "-o"]).arg(&library).status();
        assert!(compiled.unwrap().success(), "cc compiles {SOURCE}");
        node.settings.push(("LD_PRELOAD", library.display().to_string()));
        node.settings.push(("ROOST_SHIM_CONTROL", control.display().to_string()));
        let disk = FailingDisk { control: File::create(control).unwrap() };
        // This gives the file its full length.
        disk.set_mark_unreadable(false);
        disk
    }

    pub fn set_hanging(&self, hangs: bool) {
        self.set(DISK_HANGS, hangs);
    }

    pub fn set_unreadable(&self, is_unreadable: bool) {
        self.set(DISK_IS_UNREADABLE, is_unreadable);
    }

    pub fn set_mark_unreadable(&self, is_unreadable: bool) {
        self.set(MARK_IS_UNREADABLE, is_unreadable);
    }

    pub fn set_sync_delay(&self, delay: Duration) {
        self.set(SYNC_DELAY_US, i64::try_from(delay.as_micros()).unwrap());
    }

    pub fn set_clock_ahead(&self, step: Duration) {
        self.set(CLOCK_STEP_NS, i64::try_from(step.as_nanos()).unwrap());
    }

    fn set(&self, offset: u64, value: impl Into<i64>) {
        self.control.write_all_at(&value.into().to_ne_bytes(), offset).unwrap();
    }
}
