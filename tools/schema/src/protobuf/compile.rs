//! Compiles a Protobuf file and its imports, from text or from descriptors.

use std::collections::{BTreeSet, HashMap};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    UninterpretedOption,
};
use prost_reflect::{DescriptorPool, FileDescriptor};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::{MessageOrder, Origin, Protobuf, builtin};
use crate::files::Files;
use crate::limits::DEPTH_MAX;
use crate::{Reference, SchemaError};

const ROOT_NAME: &str = "<schema>";

/// The result of looking for an import.
type Lookup = Option<Result<FileDescriptorProto, SchemaError>>;

impl Protobuf {
    pub fn parse(text: &str, references: &[&Reference]) -> Result<Self, SchemaError> {
        let find = |name: &str| {
            let text = &references.iter().find(|reference| reference.name == name)?.text;
            Some(from_base64(name, text).map_or_else(|| from_source(name, text), Ok))
        };
        let (root, order) = match from_base64(ROOT_NAME, text) {
            Some(root) => (root, MessageOrder::default()),
            None => {
                let root = from_source(ROOT_NAME, text)?;
                let order = MessageOrder::of_text(&root);
                (root, order)
            }
        };
        Self::new(&Compiler::new(&find).add(root)?, Origin::Registry, order)
    }

    pub fn load(text: &str, files: &Files) -> Result<Self, SchemaError> {
        let root = from_source(&files.root.file_name().unwrap_or_default().to_string_lossy(), text)?;
        let order = MessageOrder::of_text(&root);
        Self::new(&Compiler::new(&|name| from_disk(name, files)).add(root)?, Origin::File, order)
    }

    /// The last file with messages is the main one, because protoc writes a file after its imports.
    pub fn load_set(set: &[FileDescriptorProto], files: &Files) -> Result<Self, SchemaError> {
        crate::files::check_size(0, set.len().saturating_sub(1))?;
        let find = |name: &str| {
            set.iter().find(|file| file.name() == name).cloned().map(Ok).or_else(|| from_disk(name, files))
        };
        let mut compiler = Compiler::new(&find);
        for file in set {
            compiler.import(file.name())?;
        }
        let main = compiler.pool.files().filter(|file| file.messages().len() > 0).last();
        let main = main.ok_or_else(|| SchemaError::new("the descriptor set defines no message"))?;
        Self::new(&main, Origin::File, MessageOrder::of_text(main.file_descriptor_proto()))
    }
}

/// The files of a descriptor set, if the bytes are one.
pub(crate) fn descriptor_set(bytes: &[u8]) -> Option<Vec<FileDescriptorProto>> {
    let files = FileDescriptorSet::decode(bytes).ok()?.file;
    (!files.is_empty() && files.iter().all(|file| file.name.is_some())).then_some(files)
}

struct Compiler<'a> {
    pool: DescriptorPool,
    find: &'a dyn Fn(&str) -> Lookup,
    /// The chain of files whose imports are being added.
    importers: Vec<String>,
    /// For each added file: itself, and the files that it imports publicly.
    exports: HashMap<String, BTreeSet<String>>,
}

impl<'a> Compiler<'a> {
    fn new(find: &'a dyn Fn(&str) -> Lookup) -> Self {
        Self { pool: DescriptorPool::new(), find, importers: Vec::new(), exports: HashMap::new() }
    }

    fn add(&mut self, mut file: FileDescriptorProto) -> Result<FileDescriptor, SchemaError> {
        let name = file.name().to_owned();
        if !matches!(file.syntax(), "" | "proto2" | "proto3") {
            return Err(editions(&name));
        }
        self.importers.push(name.clone());
        for import in &file.dependency {
            self.import(import)?;
        }
        self.importers.pop();
        self.flatten_imports(&mut file);
        file.options = None;
        file.service.clear();
        drop_options(&mut file.message_type, &mut file.enum_type, &mut file.extension);
        // The debug form has the file, line and column.
        self.pool.add_file_descriptor_proto(file).map_err(|error| SchemaError(format!("{error:?}")))?;
        Ok(self.pool.get_file_by_name(&name).expect("the file was just added"))
    }

    /// Turns public imports into direct ones, because prost-reflect follows only one level of them.
    fn flatten_imports(&mut self, file: &mut FileDescriptorProto) {
        let public = file.public_dependency.drain(..).filter_map(|index| file.dependency.get(index as usize));
        let reach = |imports: BTreeSet<&String>| -> BTreeSet<_> {
            imports.into_iter().flat_map(|name| &self.exports[name]).cloned().collect()
        };
        let mut exports = reach(public.collect());
        exports.insert(file.name().to_owned());
        file.dependency = reach(file.dependency.iter().collect()).into_iter().collect();
        file.weak_dependency.clear();
        self.exports.insert(file.name().to_owned(), exports);
    }

    fn import(&mut self, name: &str) -> Result<(), SchemaError> {
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(());
        }
        if self.importers.iter().any(|importer| importer == name) {
            return Err(SchemaError(format!(
                "the imports form a cycle: {} -> {name}",
                self.importers.join(" -> ")
            )));
        }
        if self.importers.len() > DEPTH_MAX {
            return Err(SchemaError(format!("the imports are nested more than {DEPTH_MAX} levels deep")));
        }
        let google = GoogleFileResolver::new().open_file(name).ok().map(|file| Ok(file.into()));
        let file =
            google.or_else(|| (self.find)(name)).or_else(|| Some(from_source(name, &builtin::source(name)?)));
        self.add(file.ok_or_else(|| SchemaError(format!("the import {name} was not found")))??).map(drop)
    }
}

/// Some serializers register a descriptor in base64 instead of text.
fn from_base64(name: &str, text: &str) -> Option<FileDescriptorProto> {
    let bytes = BASE64_STANDARD.decode(text.trim()).ok()?;
    let file = FileDescriptorProto::decode(&bytes[..]).ok()?;
    Some(FileDescriptorProto { name: Some(name.to_owned()), ..file })
}

fn from_disk(name: &str, files: &Files) -> Lookup {
    Some(files.read_text(&files.find(name)?).and_then(|text| from_source(name, &text)))
}

fn from_source(name: &str, text: &str) -> Result<FileDescriptorProto, SchemaError> {
    File::from_source(name, text).map(Into::into).map_err(|error| {
        if text.lines().any(|line| line.starts_with("edition")) {
            editions(name)
        } else {
            SchemaError(format!("{error:?}"))
        }
    })
}

fn editions(name: &str) -> SchemaError {
    SchemaError(format!("{name}: only proto2 and proto3 are supported, not Protobuf editions"))
}

/// Keeps only the options that affect the encoding, so that an unknown option does not make a topic unreadable.
fn drop_options(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
    fields: &mut [FieldDescriptorProto],
) {
    let is_needed = |option: &UninterpretedOption| match &option.name[..] {
        [name] => {
            !name.is_extension && ["packed", "allow_alias", "map_entry"].contains(&name.name_part.as_str())
        }
        _ => false,
    };
    for options in fields.iter_mut().flat_map(|field| &mut field.options) {
        options.uninterpreted_option.retain(is_needed);
    }
    for enumeration in enums {
        enumeration.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_needed));
        enumeration.value.iter_mut().for_each(|value| value.options = None);
    }
    for message in messages {
        message.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_needed));
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        message.extension_range.iter_mut().for_each(|range| range.options = None);
        drop_options(&mut message.nested_type, &mut message.enum_type, &mut message.field);
        drop_options(&mut [], &mut [], &mut message.extension);
    }
}
