//! Decodes the current and legacy hash encodings.

use std::collections::BTreeMap;
use std::io::Read;

use super::input::Input;
use super::packed::Items;
use super::{Field, RdbError, opcode, packed};

/// Names that many hashes share, by the number that the file gives them: Redis 8.10 writes them
/// once, and then only the values of each hash.
pub(super) type Templates = BTreeMap<u64, Vec<Vec<u8>>>;

/// Reads a hash of type `code`. Returns `None` if that is not a hash type.
pub(super) fn read<R: Read>(
    input: &mut Input<R>,
    code: u8,
    is_valkey: bool,
    templates: &Templates,
) -> Result<Option<Vec<Field>>, RdbError> {
    let at = input.position();
    let damaged = RdbError::Damaged { at, what: "malformed hash encoding" };
    let fields = match (code, is_valkey) {
        (opcode::HASH, _) => Some(plain(input)?),
        (9, _) => pairs(packed::zipmap(&input.string()?)),
        (13, _) => pairs(packed::ziplist(&input.string()?).and_then(Items::into_strings)),
        (16, _) => pairs(listpack(&input.string()?)),
        (opcode::VALKEY_TTL_HASH, true) => Some(with_deadlines_last(input)?),
        // Release candidates of Redis 7.4 wrote 22 and 23. Since then the earliest deadline stands
        // before the fields, and in the first form theirs count from it; 1 is the earliest of all.
        (22, false) => Some(with_deadlines_first(input, 1)?),
        (opcode::FADING_HASH, false) => {
            let earliest = u64::from_le_bytes(input.array()?);
            Some(with_deadlines_first(input, earliest)?)
        }
        (23, false) => triples(listpack(&input.string()?)),
        (25, false) => {
            input.skip(8)?;
            triples(listpack(&input.string()?))
        }
        (30, false) => {
            let mut items = listpack(&input.string()?).unwrap_or_default().into_iter();
            let number = items.next().and_then(|number| number_in(&number));
            number.and_then(|number| templates.get(&number)).and_then(|names| named(names, items))
        }
        (32, false) => {
            let number = input.length()?;
            let Some(names) = templates.get(&number) else { return Err(damaged) };
            let values: Result<Vec<_>, _> = names.iter().map(|_| input.string()).collect();
            named(names, values?.into_iter())
        }
        _ => return Ok(None),
    };
    fields.ok_or(damaged).map(Some)
}

/// Reads the names that later hashes refer to.
pub(super) fn read_template<R: Read>(
    input: &mut Input<R>,
    templates: &mut Templates,
) -> Result<(), RdbError> {
    let (number, count) = (input.length()?, input.length()?);
    let names: Result<_, _> = (0..count).map(|_| input.string()).collect();
    templates.insert(number, names?);
    Ok(())
}

fn listpack(data: &[u8]) -> Option<Vec<Vec<u8>>> {
    packed::listpack(data)?.into_strings()
}

fn field(name: Vec<u8>, value: Vec<u8>) -> Field {
    Field { name, value, deadline: None }
}

fn plain<R: Read>(input: &mut Input<R>) -> Result<Vec<Field>, RdbError> {
    let count = input.length()?;
    (0..count).map(|_| Ok(field(input.string()?, input.string()?))).collect()
}

/// Reads fields that each follow their deadline. A deadline is stored as its offset from `earliest`
/// plus one, and zero means no TTL.
fn with_deadlines_first<R: Read>(
    input: &mut Input<R>,
    earliest: u64,
) -> Result<Vec<Field>, RdbError> {
    let count = input.length()?;
    let read = |_| {
        let after = input.length()?.checked_sub(1);
        let deadline = after.map(|after| earliest.saturating_add(after));
        Ok(Field { deadline, ..field(input.string()?, input.string()?) })
    };
    (0..count).map(read).collect()
}

/// Reads fields that each precede their deadline, as in Valkey 9. A negative deadline means no TTL.
fn with_deadlines_last<R: Read>(input: &mut Input<R>) -> Result<Vec<Field>, RdbError> {
    let count = input.length()?;
    let read = |_| {
        let field = field(input.string()?, input.string()?);
        let deadline = u64::try_from(i64::from_le_bytes(input.array()?)).ok();
        Ok(Field { deadline, ..field })
    };
    (0..count).map(read).collect()
}

/// Builds fields from alternating names and values.
fn pairs(items: Option<Vec<Vec<u8>>>) -> Option<Vec<Field>> {
    let mut items = items?.into_iter();
    let mut fields = Vec::with_capacity(items.len() / 2);
    while let Some(name) = items.next() {
        fields.push(field(name, items.next()?));
    }
    Some(fields)
}

/// Builds fields from a sequence of names, values and deadlines, where zero means no TTL.
fn triples(items: Option<Vec<Vec<u8>>>) -> Option<Vec<Field>> {
    let mut items = items?.into_iter();
    let mut fields = Vec::with_capacity(items.len() / 3);
    while let Some(name) = items.next() {
        let value = items.next()?;
        let deadline = number_in(&items.next()?)?;
        let deadline = (deadline > 0).then_some(deadline);
        fields.push(Field { name, value, deadline });
    }
    Some(fields)
}

/// Fields from names and as many values.
fn named(names: &[Vec<u8>], values: impl ExactSizeIterator<Item = Vec<u8>>) -> Option<Vec<Field>> {
    let fits = names.len() == values.len();
    fits.then(|| names.iter().cloned().zip(values).map(|(n, v)| field(n, v)).collect())
}

fn number_in(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
