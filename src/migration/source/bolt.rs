//! Reads a bbolt database, which is etcd's file format: B+ trees in pages of one size, with little-endian numbers.
//!
//! Pages have no checksums, so every offset is checked. A walk reads no more pages than the file has, so it terminates
//! even if they form a cycle. The file is not memory-mapped, because mapped pages count toward the process' memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// A page header has the page id (8 bytes), flags (2), element count (2) and overflow page count (4).
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
/// Marks an element whose value is a bucket: a root page id, a sequence number and, if the root is 0, an inline leaf.
const BUCKET_FLAG: u32 = 1;
const BUCKET_HEADER_BYTES: usize = 16;
/// The part of a meta page that is used. Its last 8 bytes are the checksum.
pub(super) const META_BYTES: usize = 80;
/// A page holds only a few large values, and etcd values are at most a few MiB.
const MAX_NODE_BYTES: u64 = 128 << 20;
/// Each branch has at least two children, and real trees have about five levels.
const MAX_DEPTH: u32 = 40;

// Field offsets in a meta page, a page header and an element.
const META_VERSION: usize = 20;
const META_PAGE_SIZE: usize = 24;
const META_ROOT: usize = 32;
const META_PAGE_COUNT: usize = 56;
const META_TXID: usize = 64;
const META_CHECKSUM: usize = 72;
const PAGE_FLAGS: usize = 8;
const PAGE_ELEMENTS: usize = 10;
const PAGE_OVERFLOW: usize = 12;
const BRANCH_CHILD: usize = 8;
const LEAF_POS: usize = 4;
const LEAF_KEY_SIZE: usize = 8;
const LEAF_VALUE_SIZE: usize = 12;

pub(super) fn damaged(problem: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it is damaged: {problem}"))
}

pub(super) fn has_magic(start: &[u8]) -> bool {
    array_at(start, HEADER_BYTES).is_ok_and(|magic| u32::from_le_bytes(magic) == MAGIC)
}

fn slice_at(bytes: &[u8], start: usize, length: usize) -> io::Result<&[u8]> {
    let slice = bytes.get(start..).and_then(|rest| rest.get(..length));
    slice.ok_or_else(|| damaged("an element lies outside of its page"))
}

fn array_at<const N: usize>(bytes: &[u8], start: usize) -> io::Result<[u8; N]> {
    slice_at(bytes, start, N)?.try_into().map_err(damaged)
}

fn u16_at(bytes: &[u8], start: usize) -> io::Result<u16> {
    array_at(bytes, start).map(u16::from_le_bytes)
}

fn u32_at(bytes: &[u8], start: usize) -> io::Result<u32> {
    array_at(bytes, start).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], start: usize) -> io::Result<u64> {
    array_at(bytes, start).map(u64::from_le_bytes)
}

/// A meta page. The file starts with two, and commits alternate between them.
#[derive(Clone, Copy)]
struct Meta {
    page_size: u64,
    root: u64,
    pages: u64,
    txid: u64,
}

impl Meta {
    fn read(file: &File, position: u64) -> io::Result<Self> {
        let mut page = [0; META_BYTES];
        file.read_exact_at(&mut page, position).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("it is truncated within its first two pages"),
            _ => error,
        })?;
        if !has_magic(&page)
            || fnv1a(slice_at(&page, HEADER_BYTES, META_CHECKSUM - HEADER_BYTES)?) != u64_at(&page, META_CHECKSUM)?
        {
            return Err(damaged("a meta page does not match its checksum"));
        }
        let version = u32_at(&page, META_VERSION)?;
        if version != VERSION {
            return Err(io::Error::other(format!("it has version {version} of bbolt's format, and not {VERSION}")));
        }
        let page_size = u64::from(u32_at(&page, META_PAGE_SIZE)?);
        if !page_size.is_power_of_two() || page_size < 512 {
            return Err(damaged(format_args!("its pages have {page_size} bytes")));
        }
        Ok(Meta {
            page_size,
            root: u64_at(&page, META_ROOT)?,
            pages: u64_at(&page, META_PAGE_COUNT)?,
            txid: u64_at(&page, META_TXID)?,
        })
    }
}

pub(super) fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// An element of a leaf.
pub(super) struct Element<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    is_bucket: bool,
}

type Visit<'a> = dyn FnMut(Element<'_>) -> io::Result<()> + 'a;

pub(super) struct BoltDb<'a> {
    file: &'a File,
    meta: Meta,
}

impl<'a> BoltDb<'a> {
    /// Requires both meta pages to be valid. bbolt would fall back to the older one, silently losing the last commit.
    pub(super) fn open(file: &'a File, file_bytes: u64) -> io::Result<Self> {
        let first = Meta::read(file, 0)?;
        let second = Meta::read(file, first.page_size)?;
        let meta = if second.txid > first.txid { second } else { first };
        let needed = meta.pages.saturating_mul(meta.page_size);
        if file_bytes < needed {
            return Err(io::Error::other(format!("it is truncated: it has {file_bytes} of {needed} bytes")));
        }
        Ok(BoltDb { file, meta })
    }

    /// Visits the elements of a top-level bucket in the order of their keys. Returns whether the bucket exists.
    pub(super) fn for_each(&self, bucket: &[u8], visit: &mut Visit<'_>) -> io::Result<bool> {
        let mut bucket_value = None;
        self.walk().visit_tree(self.meta.root, 0, &mut |element| {
            if element.is_bucket && element.key == bucket {
                bucket_value = Some(element.value.to_vec());
            }
            Ok(())
        })?;
        let Some(bucket) = bucket_value else { return Ok(false) };
        match u64_at(&bucket, 0)? {
            0 => self.walk().visit_leaf(bucket.get(BUCKET_HEADER_BYTES..).unwrap_or_default(), visit)?,
            root => self.walk().visit_tree(root, 0, visit)?,
        }
        Ok(true)
    }

    fn walk(&self) -> Walk<'a> {
        Walk { file: self.file, meta: self.meta, pages_left: self.meta.pages, last_key: Vec::new() }
    }
}

struct Walk<'a> {
    file: &'a File,
    meta: Meta,
    pages_left: u64,
    /// Used to check the key order. Starts empty, which sorts before every valid key.
    last_key: Vec<u8>,
}

impl Walk<'_> {
    fn visit_tree(&mut self, id: u64, depth: u32, visit: &mut Visit<'_>) -> io::Result<()> {
        let node = self.read_node(id)?;
        if u16_at(&node, PAGE_FLAGS)? != BRANCH {
            return self.visit_leaf(&node, visit);
        }
        let children = element_offsets(&node)?
            .map(|start| u64_at(&node, start + BRANCH_CHILD))
            .collect::<io::Result<Vec<u64>>>()?;
        drop(node);
        if children.is_empty() || depth == MAX_DEPTH {
            return Err(damaged(format_args!("page {id} leads to no leaf")));
        }
        children.into_iter().try_for_each(|child| self.visit_tree(child, depth + 1, visit))
    }

    /// Reads a page together with its overflow pages.
    fn read_node(&mut self, id: u64) -> io::Result<Vec<u8>> {
        let Meta { page_size, pages, .. } = self.meta;
        if id >= pages || page_size > MAX_NODE_BYTES {
            return Err(damaged(format_args!("it refers to page {id}, and has {pages} pages of {page_size} bytes")));
        }
        let mut node = vec![0; page_size as usize];
        self.file.read_exact_at(&mut node, id * page_size)?;
        let count = u64::from(u32_at(&node, PAGE_OVERFLOW)?) + 1;
        if u64_at(&node, 0)? != id || count > pages - id || count * page_size > MAX_NODE_BYTES {
            return Err(damaged(format_args!("page {id} has a wrong header")));
        }
        self.pages_left = self.pages_left.checked_sub(count).ok_or_else(|| damaged("its pages form a cycle"))?;
        node.resize((count * page_size) as usize, 0);
        let rest = node.get_mut(page_size as usize..).unwrap_or_default();
        self.file.read_exact_at(rest, (id + 1) * page_size)?;
        Ok(node)
    }

    fn visit_leaf(&mut self, node: &[u8], visit: &mut Visit<'_>) -> io::Result<()> {
        if u16_at(node, PAGE_FLAGS)? != LEAF {
            return Err(damaged("a page of a tree is neither a branch nor a leaf"));
        }
        // Keys and values follow the elements without a gap.
        let mut next = HEADER_BYTES + element_offsets(node)?.len() * ELEMENT_BYTES;
        for start in element_offsets(node)? {
            if start + u32_at(node, start + LEAF_POS)? as usize != next {
                return Err(damaged("the elements of a page do not follow each other"));
            }
            let key = slice_at(node, next, u32_at(node, start + LEAF_KEY_SIZE)? as usize)?;
            let value = slice_at(node, next + key.len(), u32_at(node, start + LEAF_VALUE_SIZE)? as usize)?;
            next += key.len() + value.len();
            if key <= self.last_key.as_slice() {
                return Err(damaged("its keys are out of order"));
            }
            key.clone_into(&mut self.last_key);
            visit(Element { key, value, is_bucket: u32_at(node, start)? & BUCKET_FLAG != 0 })?;
        }
        Ok(())
    }
}

fn element_offsets(node: &[u8]) -> io::Result<impl ExactSizeIterator<Item = usize> + use<>> {
    Ok((0..usize::from(u16_at(node, PAGE_ELEMENTS)?)).map(|index| HEADER_BYTES + index * ELEMENT_BYTES))
}
