//! [`ChangeLog`]: logs changes of the members and the settings, one line each.

use kv_proto::admin::Membership;
use kv_proto::{ClusterSettings, Setting};
use log::info;

/// The members and settings that the log has seen last.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog(Option<(String, ClusterSettings)>);

impl ChangeLog {
    /// Logs what differs from the previous call. The first call logs nothing.
    pub(crate) fn note(&mut self, membership: &Membership, settings: ClusterSettings) {
        let members = members(membership);
        if let Some((known_members, known_settings)) = &self.0 {
            if *known_members != members {
                info!("membership changed: {members}");
            }
            for &setting in Setting::ALL {
                match settings.get(setting) {
                    value if value == known_settings.get(setting) => {}
                    Some(value) => {
                        info!(
                            "the setting {setting} is now {}",
                            kv_report::setting_text(setting, value)
                        );
                    }
                    None => info!("the setting {setting} was reset to its default"),
                }
            }
        }
        self.0 = Some((members, settings));
    }
}

fn members(membership: &Membership) -> String {
    let list = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let voters = list(&membership.voters);
    match &*membership.learners {
        [] => format!("voters {voters}"),
        learners => format!("voters {voters}; learners {}", list(learners)),
    }
}
