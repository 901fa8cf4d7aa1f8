//! Takes values of DER apart and joins them, without changing a byte of their parts. yasna only writes, because its
//! reader panics on a length that overflows.

use yasna::Tag;

const SEQUENCE: u8 = 0x30;

/// Returns the elements of a SEQUENCE, each with its tag and length.
pub(super) fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = content(sequence).filter(|_| sequence.starts_with(&[SEQUENCE]))?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (_, after) = split_first(rest)?;
        elements.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(elements)
}

/// Returns an element without its tag and length.
pub(super) fn content(element: &[u8]) -> Option<&[u8]> {
    let (content, after) = split_first(element)?;
    after.is_empty().then_some(content)
}

/// Returns the content of the first element, and what follows it.
fn split_first(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let ([_tag, first], after) = bytes.split_first_chunk()?;
    let Some(count) = first.checked_sub(0x80) else { return after.split_at_checked((*first).into()) };
    let (digits, after) = after.split_at_checked(count.into())?;
    let add = |length: usize, digit: &u8| length.checked_mul(256)?.checked_add((*digit).into());
    after.split_at_checked(digits.iter().try_fold(0, add)?)
}

pub(super) fn sequence(elements: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| elements.into_iter().for_each(|one| writer.next().write_der(one.as_ref())));
    })
}

pub(super) fn tagged(number: u64, element: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_tagged(Tag::context(number), |writer| writer.write_der(element)))
}
