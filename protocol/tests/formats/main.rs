//! Tests of the formats against files: golden vectors, and the inputs that fuzzing found.

mod corpus;
mod vectors;
