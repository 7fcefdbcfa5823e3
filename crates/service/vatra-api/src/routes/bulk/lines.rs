//! Incremental line splitting with a maximum line length, independent of chunk boundaries.

use bytes::{Bytes, BytesMut};

/// A line, without its terminator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// The content of a line within the length limit.
    Complete(Bytes),
    /// A line that exceeded the length limit. Its bytes were discarded.
    TooLong,
}

impl Line {
    pub(super) fn is_blank(&self) -> bool {
        matches!(self, Line::Complete(bytes) if bytes.trim_ascii().is_empty())
    }
}

/// Buffers input and splits it into numbered lines.
#[derive(Debug)]
pub(super) struct LineSplitter {
    buffer: BytesMut,
    /// Length of the buffer prefix that is known to contain no newline.
    searched: usize,
    line_bytes_max: usize,
    /// Number of the first line in `buffer`, starting at 1.
    number: u64,
    is_skipping: bool,
    is_ended: bool,
}

impl LineSplitter {
    pub(super) fn new(line_bytes_max: usize) -> LineSplitter {
        LineSplitter {
            buffer: BytesMut::new(),
            searched: 0,
            line_bytes_max,
            number: 1,
            is_skipping: false,
            is_ended: false,
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Marks the end of input. Any unterminated remainder becomes the last line.
    pub(super) fn end(&mut self) {
        self.is_ended = true;
    }

    /// Discards all buffered input.
    pub(super) fn clear(&mut self) {
        self.buffer.clear();
        self.searched = 0;
        self.is_skipping = false;
        self.is_ended = false;
    }

    /// Returns the number of the next line.
    pub(super) fn next_number(&self) -> u64 {
        self.number
    }

    /// Returns the next line and its number, or `None` if no complete line is buffered.
    pub(super) fn next_line(&mut self) -> Option<(u64, Line)> {
        let end = self.buffer[self.searched..]
            .iter()
            .position(|byte| *byte == b'\n');
        let line = match end {
            Some(end) => {
                let length = self.searched + end;
                let bytes = self.buffer.split_to(length + 1).freeze();
                self.finish(bytes.slice(..length))
            }
            None if self.is_ended => {
                let bytes = self.buffer.split().freeze();
                self.is_ended = false;
                if bytes.is_empty() && !self.is_skipping {
                    return None;
                }
                self.finish(bytes)
            }
            None => {
                self.searched = self.buffer.len();
                // Discard an overlong line as it arrives to keep the buffer bounded. It is reported when it ends.
                if self.searched > self.line_bytes_max {
                    self.is_skipping = true;
                    self.buffer.clear();
                    self.searched = 0;
                }
                return None;
            }
        };

        self.number += 1;
        Some((self.number - 1, line))
    }

    fn finish(&mut self, bytes: Bytes) -> Line {
        self.searched = 0;
        let was_skipping = std::mem::take(&mut self.is_skipping);
        if was_skipping || bytes.len() > self.line_bytes_max {
            Line::TooLong
        } else {
            Line::Complete(bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAX: usize = 8;

    fn split(chunks: &[&[u8]]) -> Vec<(u64, Line)> {
        let mut splitter = LineSplitter::new(MAX);
        let mut lines = Vec::new();
        for chunk in chunks {
            splitter.feed(chunk);
            lines.extend(std::iter::from_fn(|| splitter.next_line()));
        }

        splitter.end();
        lines.extend(std::iter::from_fn(|| splitter.next_line()));
        lines
    }

    fn whole(text: &'static str) -> Line {
        Line::Complete(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn lines_are_numbered_and_final_newline_is_optional() {
        assert_eq!(
            split(&[b"ab\n\ncd"]),
            [(1, whole("ab")), (2, whole("")), (3, whole("cd"))]
        );
        assert_eq!(split(&[b"ab\n"]), [(1, whole("ab"))]);
        assert_eq!(split(&[b""]), []);
    }

    #[test]
    fn overlong_line_does_not_affect_neighbours() {
        let expected = [(1, whole("a")), (2, Line::TooLong), (3, whole("b"))];
        assert_eq!(split(&[b"a\n123456789\nb"]), expected);
        assert_eq!(
            split(&[b"a\n1234", b"56789", b"0000000000", b"000\nb"]),
            expected
        );
        assert_eq!(split(&[b"12345678"]), [(1, whole("12345678"))]);
        assert_eq!(split(&[b"123456789"]), [(1, Line::TooLong)]);
        assert_eq!(split(&[b"123456789", b"0"]), [(1, Line::TooLong)]);
    }

    proptest! {
        #[test]
        fn splitting_is_independent_of_chunk_boundaries(
            text in "[a-c\n]{0,60}",
            boundaries in prop::collection::vec(0..60_usize, 0..8),
        ) {
            let mut boundaries: Vec<usize> = boundaries
                .into_iter()
                .map(|boundary| boundary.min(text.len()))
                .collect();
            boundaries.sort_unstable();

            let mut pieces = Vec::new();
            let mut from = 0;
            for boundary in boundaries {
                pieces.push(&text.as_bytes()[from..boundary]);
                from = boundary;
            }

            pieces.push(&text.as_bytes()[from..]);
            let expected: Vec<(u64, Line)> = (1..)
                .zip(text.split_terminator('\n'))
                .map(|(number, line)| {
                    let is_long = line.len() > MAX;
                    (
                        number,
                        if is_long {
                            Line::TooLong
                        } else {
                            Line::Complete(Bytes::copy_from_slice(line.as_bytes()))
                        },
                    )
                })
                .collect();
            prop_assert_eq!(split(&pieces), expected);
        }
    }
}
