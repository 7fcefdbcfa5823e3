//! Bounded CBOR decoding. Each function rejects an item of the wrong type or length and names the item in its error.

use minicbor::Decoder;
use minicbor::data::Type;

/// Decoding error that carries the name of the malformed item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

/// Reads the header of a definite-length array of exactly `len` items.
pub(crate) fn array(d: &mut Decoder<'_>, what: &'static str, len: u64) -> Result<(), Malformed> {
    if matches!(d.array(), Ok(Some(found)) if found == len) {
        Ok(())
    } else {
        Err(Malformed(what))
    }
}

/// Reads the header of a definite-length array of at most `max` items and returns its length.
pub(crate) fn list(
    d: &mut Decoder<'_>,
    what: &'static str,
    max: usize,
) -> Result<usize, Malformed> {
    let len = d.array().ok().flatten().ok_or(Malformed(what))?;
    usize::try_from(len)
        .ok()
        .filter(|len| *len <= max)
        .ok_or(Malformed(what))
}

/// Reads a byte string of exactly `N` bytes.
pub(crate) fn fixed<const N: usize>(
    d: &mut Decoder<'_>,
    what: &'static str,
) -> Result<[u8; N], Malformed> {
    d.bytes()
        .ok()
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or(Malformed(what))
}

/// Reads a byte string of at most `max` bytes.
pub(crate) fn bytes<'b>(
    d: &mut Decoder<'b>,
    what: &'static str,
    max: usize,
) -> Result<&'b [u8], Malformed> {
    d.bytes()
        .ok()
        .filter(|bytes| bytes.len() <= max)
        .ok_or(Malformed(what))
}

/// Reads a text string of at most `max` bytes that contains no control characters.
pub(crate) fn line<'b>(
    d: &mut Decoder<'b>,
    what: &'static str,
    max: usize,
) -> Result<&'b str, Malformed> {
    let text = d.str().map_err(|_| Malformed(what))?;
    if text.len() <= max && !text.chars().any(char::is_control) {
        Ok(text)
    } else {
        Err(Malformed(what))
    }
}

/// Reads an unsigned integer.
pub(crate) fn unsigned(d: &mut Decoder<'_>, what: &'static str) -> Result<u64, Malformed> {
    d.u64().map_err(|_| Malformed(what))
}

/// Consumes the next item if it is null, and returns whether it was.
pub(crate) fn is_null(d: &mut Decoder<'_>, what: &'static str) -> Result<bool, Malformed> {
    match d.datatype() {
        Ok(Type::Null) => d.null().map(|()| true).map_err(|_| Malformed(what)),
        Ok(_) => Ok(false),
        Err(_) => Err(Malformed(what)),
    }
}

/// Checks that the decoder has consumed all `len` bytes of its input.
pub(crate) fn end(d: &Decoder<'_>, len: usize) -> Result<(), Malformed> {
    if d.position() == len {
        Ok(())
    } else {
        Err(Malformed("trailing bytes"))
    }
}
