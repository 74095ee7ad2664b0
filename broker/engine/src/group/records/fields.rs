//! Writes and reads the fields of keys and values.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicId, TopicPartition, limits};

use super::{CommittedOffset, DecodeError, Generation, VERSION, assignor_number};
use crate::group::{Assignor, Partitions};

pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn put_bytes(&mut self, bytes: &[u8]) -> &mut Writer {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn put_u8(&mut self, value: u8) -> &mut Writer {
        self.put_bytes(&[value])
    }

    pub(super) fn put_u32(&mut self, value: u32) -> &mut Writer {
        self.put_bytes(&value.to_le_bytes())
    }

    pub(super) fn put_i64(&mut self, value: i64) -> &mut Writer {
        self.put_bytes(&value.to_le_bytes())
    }

    pub(super) fn put_offset(&mut self, offset: Offset) -> &mut Writer {
        self.put_bytes(&offset.0.to_le_bytes())
    }

    /// Writes a string with a `u16` length. Every stored string was checked against a limit that fits.
    pub(super) fn put_text(&mut self, text: &str) -> &mut Writer {
        let length = u16::try_from(text.len()).expect("a text that is stored is within its limit");
        self.put_bytes(&length.to_le_bytes()).put_bytes(text.as_bytes())
    }

    pub(super) fn put_committed(&mut self, committed: &CommittedOffset) -> &mut Writer {
        self.put_i64(committed.signed());
        self.put_option(committed.leader_epoch, |out, epoch| out.put_u32(epoch.0));
        self.put_text(&committed.metadata).put_i64(committed.committed_at.0)
    }

    pub(super) fn put_topic_names(&mut self, names: &BTreeSet<Arc<str>>) -> &mut Writer {
        names.iter().fold(self.put_u32(names.len() as u32), |out, name| out.put_text(name))
    }

    /// Writes bytes with a `u32` length.
    pub(super) fn put_blob(&mut self, bytes: &[u8]) -> &mut Writer {
        self.put_u32(bytes.len() as u32).put_bytes(bytes)
    }

    pub(super) fn put_option<T>(
        &mut self,
        value: Option<T>,
        write: impl FnOnce(&mut Writer, T) -> &mut Writer,
    ) {
        self.put_u8(value.is_some().into());
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub(super) fn put_partitions(&mut self, partitions: &Partitions) -> &mut Writer {
        let topics: BTreeSet<TopicId> = partitions.iter().map(|partition| partition.topic).collect_set();
        self.put_u32(topics.len() as u32);
        let mut rest = partitions.iter().peekable();
        for topic in topics {
            self.put_bytes(&topic.0);
            let count_at = self.0.len();
            self.put_u32(0);
            let mut count = 0u32;
            while let Some(partition) = rest.next_if(|partition| partition.topic == topic) {
                self.put_u32(partition.partition.0);
                count += 1;
            }
            self.0[count_at..count_at + 4].copy_from_slice(&count.to_le_bytes());
        }
        self
    }
}

pub(super) struct FieldReader<'a> {
    pub(super) rest: &'a [u8],
    pub(super) what: &'static str,
    pub(super) version: u8,
}

impl FieldReader<'_> {
    pub(super) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (field, rest) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Length(self.what))?;
        self.rest = rest;
        Ok(*field)
    }

    pub(super) fn read_u8(&mut self) -> Result<u8, DecodeError> {
        self.read_array::<1>().map(|[byte]| byte)
    }

    pub(super) fn read_u32(&mut self) -> Result<u32, DecodeError> {
        self.read_array().map(u32::from_le_bytes)
    }

    pub(super) fn read_i64(&mut self) -> Result<i64, DecodeError> {
        self.read_array().map(i64::from_le_bytes)
    }

    pub(super) fn read_offset(&mut self) -> Result<Offset, DecodeError> {
        let offset = Offset(u64::from_le_bytes(self.read_array()?));
        if offset > Offset::MAX { Err(DecodeError::Field("offset")) } else { Ok(offset) }
    }

    pub(super) fn read_version(&mut self, known: u8) -> Result<(), DecodeError> {
        self.version = self.read_u8()?;
        if !(VERSION..=known).contains(&self.version) {
            return Err(DecodeError::Version { what: self.what, version: self.version, known });
        }
        Ok(())
    }

    pub(super) fn expect_end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Length(self.what)) }
    }

    pub(super) fn read_text(&mut self, length_max: usize) -> Result<Arc<str>, DecodeError> {
        let length = usize::from(u16::from_le_bytes(self.read_array()?));
        if length > length_max {
            return Err(DecodeError::Field("length of a text"));
        }
        let (text, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::Length(self.what))?;
        self.rest = rest;
        std::str::from_utf8(text).map(Arc::from).map_err(|_| DecodeError::Field("text"))
    }

    pub(super) fn read_blob(&mut self, length_max: usize) -> Result<Bytes, DecodeError> {
        let length = self.read_u32()? as usize;
        if length > length_max {
            return Err(DecodeError::Field("length of bytes"));
        }
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::Length(self.what))?;
        self.rest = rest;
        Ok(Bytes::copy_from_slice(bytes))
    }

    pub(super) fn read_topic_names(&mut self) -> Result<BTreeSet<Arc<str>>, DecodeError> {
        let mut names = BTreeSet::new();
        for _ in 0..self.read_u32()? {
            let name = self.read_text(limits::TOPIC_NAME_BYTES_MAX)?;
            if names.last().is_some_and(|last| *last >= name) {
                return Err(DecodeError::Field("order of topics"));
            }
            names.insert(name);
        }
        Ok(names)
    }

    pub(super) fn read_member_id(&mut self) -> Result<Arc<str>, DecodeError> {
        self.read_text(limits::GROUP_MEMBER_ID_BYTES_MAX)
    }

    pub(super) fn read_generation(&mut self) -> Result<Generation, DecodeError> {
        let generation = Generation(self.read_u32()? as i32);
        if generation < Generation::STATIC_LEAVE_EPOCH {
            return Err(DecodeError::Field("epoch"));
        }
        Ok(generation)
    }

    pub(super) fn read_assignor(&mut self) -> Result<Assignor, DecodeError> {
        let number = self.read_u8()?;
        let known = Assignor::ALL.into_iter().find(|assignor| assignor_number(*assignor) == number);
        known.ok_or(DecodeError::Field("assignor"))
    }

    pub(super) fn read_option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        match self.read_u8()? {
            0 => Ok(None),
            1 => read(self).map(Some),
            _ => Err(DecodeError::Field("mark of an optional field")),
        }
    }

    pub(super) fn read_partition(&mut self) -> Result<TopicPartition, DecodeError> {
        Ok(TopicPartition { topic: TopicId(self.read_array()?), partition: PartitionIndex(self.read_u32()?) })
    }

    pub(super) fn read_partitions(&mut self) -> Result<Partitions, DecodeError> {
        let mut partitions = Partitions::new();
        let mut last = None;
        for _ in 0..self.read_u32()? {
            let topic = TopicId(self.read_array()?);
            let count = self.read_u32()?;
            if count == 0 || last.is_some_and(|last| topic <= last) {
                return Err(DecodeError::Field("set of topics"));
            }
            last = Some(topic);
            for _ in 0..count {
                let partition = TopicPartition { topic, partition: PartitionIndex(self.read_u32()?) };
                if partitions.last().is_some_and(|last| *last >= partition) {
                    return Err(DecodeError::Field("order of partitions"));
                }
                partitions.insert(partition);
            }
        }
        Ok(partitions)
    }
}
