//! Decodes and encodes keys and values with Avro, Protobuf and JSON schemas.
