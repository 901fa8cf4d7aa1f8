//! The node's boot id, which increases with every start even if the clock goes back. It is part of each request id, so
//! that the requests of earlier starts can be expired.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

const FILE: &str = "boot";

/// Stores the next id durably in `data_dir` and returns it. Ids start from the clock, so a lost file is harmless.
pub fn next(data_dir: &Path) -> io::Result<u64> {
    fs::create_dir_all(data_dir)?;
    let path = data_dir.join(FILE);
    let content = if path.try_exists()? { fs::read(&path)? } else { Vec::new() };
    let last: u64 = String::from_utf8_lossy(&content).trim().parse().unwrap_or(0);
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let boot = u64::try_from(now_ms).unwrap_or(u64::MAX).max(last.saturating_add(1));
    let temp_path = data_dir.join("boot.new");
    let mut file = File::create(&temp_path)?;
    file.write_all(boot.to_string().as_bytes())?;
    file.sync_all()?;
    fs::rename(&temp_path, &path)?;
    File::open(data_dir)?.sync_all()?;
    Ok(boot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_increase_when_the_clock_goes_back_or_the_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let first = next(dir.path()).unwrap();
        assert!(next(dir.path()).unwrap() > first);
        fs::write(dir.path().join(FILE), (u64::MAX - 5).to_string()).unwrap();
        assert_eq!(next(dir.path()).unwrap(), u64::MAX - 4);
        fs::write(dir.path().join(FILE), b"no text \xff").unwrap();
        assert!(next(dir.path()).unwrap() >= first);
    }
}
