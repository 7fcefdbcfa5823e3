//! Snapshot primitives: little-endian and variable-length (LEB128) integers, and length-prefixed strings and blobs.

use vatra_protocol::limits::CHANGE_OPS_MAX;
use vatra_schema::Value;

use crate::snapshot::{LoadError, corrupt};

#[derive(Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn u8(&mut self, number: u8) {
        self.0.push(number);
    }

    pub(super) fn u64(&mut self, number: u64) {
        self.raw(&number.to_le_bytes());
    }

    pub(super) fn raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn u32(&mut self, mut number: u32) {
        while number >= 0x80 {
            self.u8(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.u8(number.to_le_bytes()[0]);
    }

    pub(super) fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).expect("record limits keep all counts far below 2^32"));
    }

    /// Writes up to eight flags as one byte.
    pub(super) fn flags<const N: usize>(&mut self, flags: [bool; N]) {
        self.u8(flags
            .iter()
            .rev()
            .fold(0, |byte, flag| byte << 1 | u8::from(*flag)));
    }

    pub(super) fn blob(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.raw(bytes);
    }

    pub(super) fn text(&mut self, text: &str) {
        self.blob(text.as_bytes());
    }

    pub(super) fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.u8(0),
            Value::Bool(false) => self.u8(1),
            Value::Bool(true) => self.u8(2),
            Value::Int(number) => {
                self.u8(3);
                self.u64(number.cast_unsigned());
            }
            Value::Text(text) => {
                self.u8(4);
                self.text(text);
            }
            Value::Unknown => self.u8(5),
        }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

pub(super) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader(bytes)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], LoadError> {
        let (head, rest) = self
            .0
            .split_at_checked(len)
            .ok_or(corrupt("unexpected end of data"))?;
        self.0 = rest;
        Ok(head)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], LoadError> {
        self.take(N)?
            .try_into()
            .map_err(|_| corrupt("unexpected end of data"))
    }

    pub(super) fn u8(&mut self) -> Result<u8, LoadError> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn u64(&mut self) -> Result<u64, LoadError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, LoadError> {
        let mut number = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.u8()?;
            number |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(corrupt("invalid integer"))
    }

    pub(super) fn count(&mut self) -> Result<usize, LoadError> {
        usize::try_from(self.u32()?).map_err(|_| corrupt("invalid count"))
    }

    pub(super) fn flags<const N: usize>(&mut self) -> Result<[bool; N], LoadError> {
        self.u8()
            .map(|byte| std::array::from_fn(|bit| byte >> bit & 1 == 1))
    }

    /// Reads a count, followed by that many items.
    pub(super) fn list<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, LoadError>,
    ) -> Result<Vec<T>, LoadError> {
        let count = self.count()?;
        let mut items = Vec::with_capacity(count.min(CHANGE_OPS_MAX));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }

    pub(super) fn blob(&mut self) -> Result<&'a [u8], LoadError> {
        let len = self.count()?;
        self.take(len)
    }

    pub(super) fn text(&mut self) -> Result<&'a str, LoadError> {
        std::str::from_utf8(self.blob()?).map_err(|_| corrupt("invalid UTF-8"))
    }

    pub(super) fn value(&mut self) -> Result<Value, LoadError> {
        Ok(match self.u8()? {
            0 => Value::Null,
            1 => Value::Bool(false),
            2 => Value::Bool(true),
            3 => Value::Int(self.u64()?.cast_signed()),
            4 => Value::Text(self.text()?.to_owned()),
            5 => Value::Unknown,
            _ => return Err(corrupt("invalid value")),
        })
    }

    pub(super) fn end(&self) -> Result<(), LoadError> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(corrupt("trailing bytes"))
        }
    }
}
