//! What all layers need: the errors, the schema and its paths, and the meters of calls.

pub(super) mod blocking;
pub(super) mod format;
pub(super) mod meters;
pub(super) mod paths;
pub(super) mod schema;
pub(super) mod status;
