//! [`Announcement`]: what a node tells its cluster after each start.

use clap::Args;
use kv_proto::{MemberProfile, Setting, SettingsChange};

/// The flags that end up in the replicated state.
#[derive(Clone, Debug, Args)]
pub struct AnnouncementOptions {
    /// This node's name in the member list of etcd's API [default: nodeID]
    #[arg(long)]
    name: Option<String>,

    /// This node's client URLs in that list [default: from --client-advertise]
    #[arg(long, value_name = "URL,...", value_delimiter = ',', requires = "name", hide = true)]
    client_urls: Vec<String>,

    /// This node's peer URLs in that list [default: from --advertise]
    #[arg(long, value_name = "URL,...", value_delimiter = ',', requires = "name", hide = true)]
    peer_urls: Vec<String>,

    /// Change a setting of the cluster at every start, as 'kv-cli config set' does
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',', value_parser = setting)]
    set: Vec<(Setting, u64)>,

    /// The settings for which etcd's flags ask for more than the maximum
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', hide = true)]
    capped_flags: Vec<Setting>,
}

/// The values of [`AnnouncementOptions`].
#[derive(Clone, Debug)]
pub(crate) struct Announcement {
    pub(crate) profile: Option<MemberProfile>,
    pub(crate) settings: SettingsChange,
    /// The settings that are lower than the operator has asked for. The metrics report them.
    pub(crate) capped_flags: Vec<Setting>,
}

impl From<AnnouncementOptions> for Announcement {
    fn from(options: AnnouncementOptions) -> Self {
        let AnnouncementOptions { name, client_urls, peer_urls, set, capped_flags } = options;
        Self {
            profile: name.map(|name| MemberProfile::new(name, peer_urls, client_urls)),
            settings: set.into_iter().map(|(setting, value)| (setting, Some(value))).collect(),
            capped_flags,
        }
    }
}

fn setting(text: &str) -> Result<(Setting, u64), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, as in max-txn-ops=256")?;
    let setting = name.parse::<Setting>()?;

    let value = kv_report::setting_value(setting, value)?;
    setting.check(value)?;
    Ok((setting, value))
}
