//! The Raft log as a sequence of append-only files, its segments.
//!
//! An append only queues its records. The sync thread writes them, so Raft's thread never waits for the disk. A record
//! can be read at any time: first from the queue, then from its segment.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::damage::{FirstErrors, damage_error, read_error};
use super::segment::{Record, SegmentId};
use super::segment_writer::{SegmentWriter, sync_dir};
use crate::codec::corrupt;
use crate::failpoint;

/// The folder of the segments, inside that of the database. The two are only valid together.
pub const LOG_DIR: &str = "raft-log";

struct Segment {
    id: SegmentId,
    /// The index after its last record.
    end_index: u64,
    bytes: u64,
    /// Where each record ends. A segment from before the start gets them at its first read.
    record_ends: Option<Vec<u64>>,
}

impl Segment {
    fn scanned(id: SegmentId, record_ends: Vec<u64>) -> Self {
        let end_index = id.first_index + record_ends.len() as u64;
        let bytes = record_ends.last().copied().unwrap_or(0);
        Segment { id, end_index, bytes, record_ends: Some(record_ends) }
    }

    /// Returns where the records from `index` on are. The segment must have been read.
    fn bytes_from(&self, index: u64) -> Range<u64> {
        let earlier = index.saturating_sub(self.id.first_index) as usize;
        self.record_ends.iter().flatten().take(earlier).last().copied().unwrap_or(0)..self.bytes
    }

    fn next_id(&self) -> SegmentId {
        SegmentId { first_index: self.end_index, bytes_before: self.id.bytes_before + self.bytes }
    }
}

/// Never locked during I/O.
#[derive(Default)]
struct Index {
    segments: VecDeque<Segment>,
    /// The records that follow the segments.
    queue: VecDeque<Record>,
}

impl Index {
    fn range(&self) -> Option<Range<u64>> {
        let index_of = |record: &Record| record.entry.log_id.index();
        let first = self.segments.front().map(|first| first.id.first_index).or(self.queue.front().map(index_of))?;
        let queued_end = self.queue.back().map(|last| index_of(last) + 1);
        Some(first..queued_end.or(self.segments.back().map(|last| last.end_index))?)
    }

    fn segment_of(&mut self, index: u64) -> Option<&mut Segment> {
        let position = self.segments.partition_point(|segment| segment.end_index <= index);
        self.segments.get_mut(position).filter(|segment| segment.id.first_index <= index)
    }
}

pub struct LogFiles {
    dir: PathBuf,
    /// A segment that has reached this size gets no more records.
    segment_bytes: u64,
    index: Mutex<Index>,
    /// `None` if there is no segment, and before [`LogFiles::resume`].
    writer: Mutex<Option<SegmentWriter>>,
    /// Readers share it, so that none mistakes a removal for damage.
    removal: RwLock<()>,
    pub(crate) errors: FirstErrors,
}

impl LogFiles {
    /// Reads the segments in `db_dir`, without those that hold only entries below `kept_from`. Changes no file, because
    /// the caller may refuse the disk.
    pub fn open(db_dir: &Path, segment_bytes: u64, kept_from: u64) -> io::Result<Self> {
        let files = LogFiles {
            dir: db_dir.join(LOG_DIR),
            segment_bytes,
            index: Mutex::default(),
            writer: Mutex::default(),
            removal: RwLock::default(),
            errors: FirstErrors::default(),
        };
        let ids = files.list()?;
        let mut segments = VecDeque::new();
        for [id, next] in ids.array_windows().filter(|[_, next]| next.first_index > kept_from) {
            segments.push_back(files.check_size(*id, *next)?);
        }
        if let Some(id) = ids.last() {
            let newest = Segment::scanned(*id, id.record_ends(files.read_whole(*id)?));
            segments.extend(Some(newest).filter(|newest| newest.end_index > kept_from));
        }
        files.index.lock().segments = segments;
        Ok(files)
    }

    fn list(&self) -> io::Result<Vec<SegmentId>> {
        let mut ids = Vec::new();
        if self.dir.try_exists()? {
            for file in fs::read_dir(&self.dir)? {
                ids.extend(file?.file_name().to_str().and_then(SegmentId::parse));
            }
        }
        ids.sort();
        Ok(ids)
    }

    fn check_size(&self, id: SegmentId, next: SegmentId) -> io::Result<Segment> {
        let path = id.path(&self.dir);
        let segment = Segment { id, end_index: next.first_index, bytes: path.metadata()?.len(), record_ends: None };
        if segment.next_id() != next {
            return Err(damage_error(format!("{} has lost its end, or the next file is missing", path.display())));
        }
        Ok(segment)
    }

    /// Prepares for appends after [`Self::open`], and makes the records from `unsynced_from` on durable. Raft will
    /// acknowledge them without appending them again.
    pub fn resume(&self, unsynced_from: u64) -> io::Result<()> {
        let first = self.index.lock().segments.front().map(|first| first.id);
        self.remove_files(self.list()?.into_iter().filter(|id| first.is_none_or(|first| *id < first)))?;
        if self.dir.try_exists()? {
            sync_dir(&self.dir)?;
        }
        let mut writer = self.writer.lock();
        self.reopen_newest(&mut writer)?;
        let tail = self.index.lock().segments.back().map(|newest| (newest.id, newest.bytes_from(unsynced_from)));
        match (writer.as_ref(), tail) {
            // After a failed sync the kernel still shows the bytes, but no later sync writes them.
            (Some(writer), Some((id, tail))) if !tail.is_empty() => {
                writer.rewrite(tail.start, &self.read_verified(id, tail)?)
            }
            _ => Ok(()),
        }
    }

    /// Returns the bytes of whole records. Fails unless all of them are intact.
    fn read_verified(&self, id: SegmentId, range: Range<u64>) -> io::Result<Bytes> {
        let bytes = self.read_bytes(id, range)?;
        let mut rest = bytes.clone();
        while !rest.is_empty() {
            Record::decode(&mut rest).ok_or_else(|| self.bad_record(id))?;
        }
        Ok(bytes)
    }

    fn reopen_newest(&self, writer: &mut Option<SegmentWriter>) -> io::Result<()> {
        let newest = self.index.lock().segments.back().map(|newest| (newest.id.path(&self.dir), newest.bytes));
        *writer = newest.map(|(path, bytes)| SegmentWriter::open(&path, bytes)).transpose()?;
        Ok(())
    }

    /// Returns the indexes of all records, or `None` if there is neither a segment nor a record.
    pub fn range(&self) -> Option<Range<u64>> {
        self.index.lock().range()
    }

    /// Returns each segment's indexes and bytes, oldest first.
    pub fn sizes(&self) -> Vec<(Range<u64>, u64)> {
        let size = |segment: &Segment| (segment.id.first_index..segment.end_index, segment.bytes);
        self.index.lock().segments.iter().map(size).collect()
    }

    /// Queues records for [`Self::sync`].
    pub fn append(&self, records: impl IntoIterator<Item = Record>) -> io::Result<()> {
        let mut index = self.index.lock();
        for record in records {
            let log_id = record.entry.log_id;
            if let Some(range) = index.range().filter(|range| range.end != log_id.index()) {
                return Err(corrupt(format!("Raft log entry {log_id} does not follow the entries {range:?}")));
            }
            index.queue.push_back(record);
        }
        Ok(())
    }

    /// Writes the queued records, durably.
    pub fn sync(&self) -> io::Result<()> {
        let mut slot = self.writer.lock();
        let records: Vec<Record> = self.index.lock().queue.iter().cloned().collect();
        let Some(first) = records.first() else { return Ok(()) };
        let writer = match slot.take() {
            Some(writer) if writer.end() < self.segment_bytes => writer,
            full => self.start_segment(full, first.entry.log_id.index())?,
        };
        let ends = slot.insert(writer).append(&records)?;
        let mut index = self.index.lock();
        index.queue.drain(..records.len());
        if let Some(newest) = index.segments.back_mut() {
            newest.end_index += ends.len() as u64;
            newest.bytes = ends.last().copied().unwrap_or(newest.bytes);
            newest.record_ends.get_or_insert_default().extend(ends);
        }
        Ok(())
    }

    fn start_segment(&self, full: Option<SegmentWriter>, first_index: u64) -> io::Result<SegmentWriter> {
        if let Some(mut full) = full {
            // The next name promises its size.
            full.trim()?;
        } else {
            fs::create_dir_all(&self.dir)?;
            self.dir.parent().map_or(Ok(()), sync_dir)?;
        }
        failpoint::point("log.segment_ended");
        let first = SegmentId { first_index, bytes_before: 0 };
        let id = self.index.lock().segments.back().map_or(first, Segment::next_id);
        let writer = SegmentWriter::open(&id.path(&self.dir), 0)?;
        failpoint::point("log.segment_started");
        self.index.lock().segments.push_back(Segment::scanned(id, Vec::new()));
        Ok(writer)
    }

    /// Durably removes the records from `from` on. No append may be queued.
    pub fn truncate(&self, from: u64) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let _no_readers = self.removal.write();
        // Newest first, so that a crash leaves no gap.
        while let Some(id) = self.pop_newest_if_from(from) {
            self.remove_files([id])?;
            sync_dir(&self.dir)?;
            failpoint::point("log.segment_removed");
        }
        if let Some(last) = from.checked_sub(1) {
            self.load_record_ends(last)?;
        }
        if let Some(newest) = self.index.lock().segments.back_mut().filter(|newest| newest.end_index > from) {
            let mut ends = newest.record_ends.take().unwrap_or_default();
            ends.truncate((from - newest.id.first_index) as usize);
            *newest = Segment::scanned(newest.id, ends);
        }
        self.reopen_newest(&mut writer)
    }

    fn pop_newest_if_from(&self, from: u64) -> Option<SegmentId> {
        self.index.lock().segments.pop_back_if(|newest| newest.id.first_index >= from).map(|newest| newest.id)
    }

    /// Removes the full segments that hold only entries below `kept_from`, which must be durable as the purge point.
    pub fn remove_below(&self, kept_from: u64) -> io::Result<()> {
        let purged: Vec<SegmentId> = {
            let _no_readers = self.removal.write();
            let segments = &mut self.index.lock().segments;
            let count = segments.iter().skip(1).take_while(|next| next.id.first_index <= kept_from).count();
            segments.drain(..count).map(|segment| segment.id).collect()
        };
        self.remove_files(purged)
    }

    /// Removes all segments, whose entries must be durably purged. No append may be queued. Any index may follow.
    pub fn clear(&self) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let _no_readers = self.removal.write();
        *writer = None;
        let segments = std::mem::take(&mut self.index.lock().segments);
        self.remove_files(segments.iter().map(|segment| segment.id))
    }

    fn remove_files(&self, ids: impl IntoIterator<Item = SegmentId>) -> io::Result<()> {
        ids.into_iter().try_for_each(|id| fs::remove_file(id.path(&self.dir)))
    }

    /// Returns the first records of `range`, and none if its start is not here. It stays within one segment and about
    /// `bytes_max`, but returns at least one record.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Record>> {
        let _files_stay = self.removal.read();
        self.load_record_ends(range.start)?;
        let mut index = self.index.lock();
        let Some(segment) = index.segment_of(range.start) else {
            let queued = index.queue.iter().find(|record| record.entry.log_id.index() == range.start);
            return Ok(queued.filter(|_| !range.is_empty()).cloned().into_iter().collect());
        };
        let id = segment.id;
        let all_ends = segment.record_ends.as_deref().unwrap_or_default();
        let (before, ends) = all_ends.split_at((range.start - id.first_index) as usize);
        let from = before.last().copied().unwrap_or(0);
        let fitting = ends.partition_point(|end| end - from <= bytes_max as u64).max(1);
        let count = fitting.min(usize::try_from(range.end.saturating_sub(range.start)).unwrap_or(usize::MAX));
        let to = ends[..count].last().copied().unwrap_or(from);
        drop(index);
        let mut bytes = self.read_bytes(id, from..to)?;
        (0..count).map(|_| Record::decode(&mut bytes).ok_or_else(|| self.bad_record(id))).collect()
    }

    fn load_record_ends(&self, index: u64) -> io::Result<()> {
        let is_unread = self.index.lock().segment_of(index).is_some_and(|segment| segment.record_ends.is_none());
        if is_unread {
            let ends = self.scan_segment_of(index)?;
            if let Some(segment) = self.index.lock().segment_of(index) {
                segment.record_ends = Some(ends);
            }
        }
        Ok(())
    }

    /// Reads the segment that holds `index`, and verifies its checksums. Returns the index that follows it, or `None`
    /// if no segment holds `index` or a later one.
    pub fn verify_from(&self, index: u64) -> io::Result<Option<u64>> {
        let _files_stay = self.removal.read();
        let Some((range, _)) = self.sizes().into_iter().find(|(range, _)| range.end > index) else { return Ok(None) };
        self.scan_segment_of(range.start)?;
        Ok(Some(range.end))
    }

    /// Returns where the records of the segment that holds `index` end. Fails unless all of them are intact.
    fn scan_segment_of(&self, index: u64) -> io::Result<Vec<u64>> {
        let bounds = self.index.lock().segment_of(index).map(|segment| (segment.id, segment.next_id()));
        let Some((id, next)) = bounds else { return Ok(Vec::new()) };
        let content = self.read_bytes(id, 0..next.bytes_before - id.bytes_before)?;
        let found = Segment::scanned(id, id.record_ends(content));
        if found.next_id() != next {
            return Err(self.bad_record(id));
        }
        Ok(found.record_ends.unwrap_or_default())
    }

    fn read_whole(&self, id: SegmentId) -> io::Result<Bytes> {
        self.read_bytes(id, 0..id.path(&self.dir).metadata()?.len())
    }

    fn read_bytes(&self, id: SegmentId, range: Range<u64>) -> io::Result<Bytes> {
        let path = id.path(&self.dir);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, range.start));
        read.map_err(|error| self.errors.record_failed_read(read_error(&path, error)))?;
        Ok(bytes.into())
    }

    fn bad_record(&self, id: SegmentId) -> io::Error {
        let reason = format!("a record of {} does not match its checksum", id.path(&self.dir).display());
        self.errors.record_failed_read(damage_error(reason))
    }
}
