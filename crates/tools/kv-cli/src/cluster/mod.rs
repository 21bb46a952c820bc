//! Commands that inspect and administer the cluster.

pub(crate) mod alarm;
pub(crate) mod certificate;
pub(crate) mod demo;
pub(crate) mod doctor;
pub(crate) mod each_node;
pub(crate) mod endpoints_file;
pub(crate) mod health;
pub(crate) mod init;
pub(crate) mod keyring;
pub(crate) mod leader;
pub(crate) mod members;
mod old_ca;
pub(crate) mod quota;
pub(crate) mod refresh;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod trace;
