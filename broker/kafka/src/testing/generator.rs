//! Random messages that match a schema, and damage to them.

use quire_engine::rng::{Random, SplitMix64};

use crate::schema::{Field, Kind, Schema};

pub fn random_message(schema: &Schema, version: i16, random: &mut SplitMix64, is_plausible: bool) -> Vec<u8> {
    let is_flexible = version >= schema.flexible_from;
    let mut writer = MessageGenerator { random, version, is_flexible, is_plausible, bytes: Vec::new() };
    writer.put_fields(schema.fields);
    writer.bytes
}

pub fn corrupt_bytes(bytes: &mut Vec<u8>, random: &mut SplitMix64) {
    for _ in 0..=random.next_u64() % 3 {
        if bytes.is_empty() {
            return;
        }
        let at = random.next_u64() as usize % bytes.len();
        match random.next_u64() % 4 {
            0 => bytes[at] ^= 1 << (random.next_u64() % 8),
            1 => bytes.truncate(at),
            2 => bytes.insert(at, random.next_u64() as u8),
            // The largest possible lengths.
            _ => bytes[at..].iter_mut().take(4).for_each(|byte| *byte = 0x7f),
        }
    }
}

/// Generates a random message from a schema.
struct MessageGenerator<'a> {
    random: &'a mut SplitMix64,
    version: i16,
    is_flexible: bool,
    /// Whether to pick numbers that handlers treat specially.
    is_plausible: bool,
    bytes: Vec<u8>,
}

impl MessageGenerator<'_> {
    fn random_below(&mut self, count: u64) -> u64 {
        self.random.next_u64() % count
    }

    fn put_fields(&mut self, fields: &'static [Field]) {
        let there = || fields.iter().filter(|field| field.is_in_version(self.version));
        let (tagged, plain): (Vec<_>, Vec<_>) = there().partition(|field| field.tag.is_some());
        for field in plain {
            let is_null = self.version >= field.nullable_from && self.random_below(4) == 0;
            if matches!(field.kind, Kind::Struct(_)) && self.version >= field.nullable_from {
                self.bytes.push(if is_null { 0xff } else { 1 });
            }
            self.put_value(&field.kind, is_null);
        }
        if !self.is_flexible {
            return;
        }
        let tagged: Vec<_> = tagged.into_iter().filter(|_| self.random_below(2) == 0).collect();
        let unknown = self.random_below(3);
        self.put_unsigned_varint(tagged.len() as u32 + unknown as u32);
        for field in tagged {
            let mut value = MessageGenerator { random: &mut *self.random, bytes: Vec::new(), ..*self };
            value.put_value(&field.kind, false);
            let bytes = value.bytes;
            self.put_tag(field.tag.expect("it is tagged"), &bytes);
        }
        for tag in 0..unknown {
            let bytes = vec![7; self.random_below(5) as usize];
            self.put_tag(1000 + tag as u32, &bytes);
        }
    }

    fn put_tag(&mut self, tag: u32, bytes: &[u8]) {
        self.put_unsigned_varint(tag);
        self.put_unsigned_varint(bytes.len() as u32);
        self.bytes.extend_from_slice(bytes);
    }

    fn put_value(&mut self, kind: &'static Kind, is_null: bool) {
        match kind {
            Kind::Fixed(len) if self.is_plausible => {
                let number = [0, 0, 1, 2, 4, 1000, -1, -1, -3, i128::MAX >> (128 - 8 * len)]
                    [self.random_below(10) as usize];
                self.bytes.extend_from_slice(&number.to_be_bytes()[16 - len..]);
            }
            // Flags are one byte. Other numbers avoid default values, which are omitted from tagged fields.
            Kind::Fixed(1) => self.bytes.push(self.random.next_u64() as u8 % 2),
            Kind::Fixed(len) => {
                let number = self.random.next_id();
                self.bytes.extend(number[..*len].iter().map(|byte| byte & 0x7f | 1));
            }
            Kind::Struct(_) if is_null => {}
            Kind::Struct(fields) => self.put_fields(fields),
            _ if is_null => self.put_length(-1, matches!(kind, Kind::Text)),
            Kind::Text => {
                let text = ["", "topic", "größe", "a longer text"][self.random_below(4) as usize];
                self.put_length(text.len() as i32, true);
                self.bytes.extend_from_slice(text.as_bytes());
            }
            Kind::Bytes => {
                let len = self.random_below(40);
                self.put_length(len as i32, false);
                self.bytes.extend((0..len).map(|at| at as u8));
            }
            Kind::List(of, _) => {
                let count = self.random_below(4);
                self.put_length(count as i32, false);
                (0..count).for_each(|_| self.put_value(of, false));
            }
        }
    }

    fn put_length(&mut self, length: i32, is_text: bool) {
        match (self.is_flexible, is_text) {
            (true, _) => self.put_unsigned_varint((length + 1) as u32),
            (false, true) => self.bytes.extend_from_slice(&(length as i16).to_be_bytes()),
            (false, false) => self.bytes.extend_from_slice(&length.to_be_bytes()),
        }
    }

    fn put_unsigned_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }
}
