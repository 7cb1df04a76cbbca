//! The history file: [`HEADER`], and then one frame per series. All integers are little-endian.
//!
//! A frame is the length (u32) and the CRC-32 (u32) of its payload, and the payload: the kind (u8); the namespace, the
//! name and the part, each with its length (u16); the slots and the hours, each list with its length (u16).

use super::table::{HistoryTable, HourPoint, Packed, SlotPoint, StoredSeries};
use super::{COLUMNS, SeriesKey, SeriesKind};

/// The magic number and the version of the format (u32).
pub const HEADER: &[u8] = b"SHOALHST\x01\0\0\0";

/// Why a file was not read to its end. The series before the error were read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryFileError {
    #[error("the file is not a history file of a version that this release can read")]
    UnknownFormat,
    #[error("the file is damaged at byte {0}")]
    Damaged(usize),
}

/// Appends the frame of one series.
pub fn encode(key: &SeriesKey, series: &StoredSeries, out: &mut Vec<u8>) {
    let mut payload = vec![key.kind as u8];
    for text in [key.namespace.as_str(), &key.name, &key.part] {
        payload.extend((text.len() as u16).to_le_bytes());
        payload.extend(text.as_bytes());
    }
    payload.extend((series.slots.len() as u16).to_le_bytes());
    for point in &series.slots {
        payload.extend(point.slot.to_le_bytes());
        payload.extend(point.values.iter().flat_map(|value| value.0.to_le_bytes()));
    }
    payload.extend((series.hours.len() as u16).to_le_bytes());
    for point in &series.hours {
        payload.extend(point.hour.to_le_bytes());
        payload.extend([point.first, point.last, point.samples]);
        payload.extend(point.mean.iter().chain(&point.peak).flat_map(|value| value.0.to_le_bytes()));
    }
    out.extend((payload.len() as u32).to_le_bytes());
    out.extend(crc32fast::hash(&payload).to_le_bytes());
    out.extend(payload);
}

/// Adds the series of a file to `table`.
pub fn decode(file: &[u8], table: &mut HistoryTable) -> Result<(), HistoryFileError> {
    let mut rest = Input(file.strip_prefix(HEADER).ok_or(HistoryFileError::UnknownFormat)?);
    while !rest.0.is_empty() {
        let offset = file.len() - rest.0.len();
        let (key, series) = rest.frame().and_then(Input::series).ok_or(HistoryFileError::Damaged(offset))?;
        table.series.insert(key, series);
    }
    Ok(())
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn frame(&mut self) -> Option<Self> {
        let length = u32::from_le_bytes(self.array()?);
        let checksum = u32::from_le_bytes(self.array()?);
        let payload = self.take(length as usize)?;
        (crc32fast::hash(payload) == checksum).then_some(Self(payload))
    }

    fn series(mut self) -> Option<(SeriesKey, StoredSeries)> {
        let [kind] = self.array()?;
        let kind = *SeriesKind::ALL.get(usize::from(kind))?;
        let key = SeriesKey::new(kind, self.text()?, self.text()?, self.text()?);
        let mut series = StoredSeries::default();
        for _ in 0..self.length()? {
            series.slots.push(SlotPoint { slot: u32::from_le_bytes(self.array()?), values: self.values()? });
        }
        for _ in 0..self.length()? {
            let hour = u32::from_le_bytes(self.array()?);
            let [first, last, samples] = self.array()?;
            series.hours.push(HourPoint { hour, first, last, samples, mean: self.values()?, peak: self.values()? });
        }
        series.slots.shrink_to_fit();
        series.hours.shrink_to_fit();
        self.0.is_empty().then_some((key, series))
    }

    fn values(&mut self) -> Option<[Packed; COLUMNS]> {
        let mut values = [Packed(0); COLUMNS];
        for value in &mut values {
            value.0 = u16::from_le_bytes(self.array()?);
        }
        Some(values)
    }

    fn text(&mut self) -> Option<&'a str> {
        let length = self.length()?;
        std::str::from_utf8(self.take(length)?).ok()
    }

    fn length(&mut self) -> Option<usize> {
        Some(u16::from_le_bytes(self.array()?).into())
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }
}
