//! What a volume stores about its activation, and how a writer tells from it that the volume is a copy (D160).

use registry::{Activation, ActivationState, Client, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;
use volume::patiently;

use crate::process::signals::asked_to_stop;
use crate::roles::region;

/// What tells a volume from its copies, which have the same content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    #[serde(with = "text")]
    volume: VolumeId,
    /// A volume that a region sets aside keeps its id and gets another name.
    name: String,
    /// A former primary that is removed from its global database keeps both.
    #[serde(default)]
    ended_membership: Option<String>,
    /// The volumes of a global database's regions are one database.
    #[serde(skip)]
    is_global: bool,
}

impl Identity {
    /// The identity of a volume, as the control plane has it.
    ///
    /// # Errors
    /// When the control plane does not answer.
    pub fn ask(
        control: &Client,
        volume: VolumeId,
        name: &str,
    ) -> Result<Identity, registry::Error> {
        let ended_membership = match control.activation(volume) {
            Ok(view) => view.ended_membership,
            Err(error) if error.is_temporary() => return Err(error),
            // An older control plane.
            Err(_) => None,
        };
        Ok(Identity { volume, name: name.to_owned(), ended_membership, is_global: false })
    }

    /// The identity of the volume that this daemon has just opened.
    ///
    /// # Errors
    /// When the daemon is asked to stop before the control plane answers.
    pub fn of_writer(control: &Client, volume: VolumeId, name: &str) -> anyhow::Result<Identity> {
        let ask = || Identity::ask(control, volume, name);
        let identity = patiently("ask whether the volume is a copy", &asked_to_stop, ask)?;
        let mut is_global = region::is_global();
        // The last heartbeat may be from before the removal that let this writer open the volume.
        if is_global && identity.ended_membership.is_some() {
            let ask = || control.global_of(volume, None);
            is_global = patiently("ask for the global database", &asked_to_stop, ask)?.is_some();
        }
        Ok(Identity { is_global, ..identity })
    }

    fn continues(&self, stamped: &Identity) -> bool {
        let was_removed =
            self.ended_membership.is_some() && self.ended_membership != stamped.ended_membership;
        self.is_global
            || (self.volume == stamped.volume && self.name == stamped.name && !was_removed)
    }
}

/// A volume's activation, and the identity that it holds for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    identity: Identity,
    pub(super) activation: Activation,
}

impl Stamp {
    /// The stamp that a volume is to have from now on. `is_marked`: a restore, a clone or an import has marked it as a
    /// new copy. A volume with neither a mark nor a stamp is new, upgraded or from an earlier release, and active.
    #[must_use]
    pub fn decide(stored: Option<&Stamp>, is_marked: bool, identity: Identity) -> Stamp {
        let activation = match stored {
            None if !is_marked => Activation::new(ActivationState::Active),
            Some(stored) if !is_marked && identity.continues(&stored.identity) => {
                stored.activation.clone()
            }
            _ => Activation::new(ActivationState::Checking),
        };
        Stamp { identity: Identity { is_global: false, ..identity }, activation }
    }

    /// Whether nothing is held.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.activation.is_active()
    }

    pub(super) fn volume(&self) -> (VolumeId, &str) {
        (self.identity.volume, &self.identity.name)
    }
}

#[cfg(test)]
mod tests {
    use ActivationState::{Active, Checking, Inactive};

    use super::*;

    fn identity(volume: u128, name: &str) -> Identity {
        let (volume, name) = (VolumeId(volume), name.to_owned());
        Identity { volume, name, ended_membership: None, is_global: false }
    }

    #[test]
    fn a_state_holds_only_for_the_identity_that_it_was_stored_for() {
        let removed = Identity { ended_membership: Some("m".to_owned()), ..identity(1, "main") };
        let promoted = Identity { is_global: true, ..identity(2, "west") };
        for before in [Active, Inactive] {
            let stored =
                Stamp { identity: identity(1, "main"), activation: Activation::new(before) };
            for (case, now, is_marked, expected) in [
                ("restarted", identity(1, "main"), false, before),
                ("promoted region", promoted.clone(), false, before),
                ("clone that became a primary", promoted.clone(), true, Checking),
                ("removed secondary", identity(2, "main"), false, Checking),
                ("removed former primary", removed.clone(), false, Checking),
                ("set aside", identity(1, "main-unreplicated-1"), false, Checking),
            ] {
                let decided = Stamp::decide(Some(&stored), is_marked, now);
                assert_eq!(decided.activation.state, expected, "{case}");
            }
        }
        let activated = Stamp::decide(None, false, removed.clone());
        assert!(activated.is_active(), "a volume of an earlier release");
        assert!(Stamp::decide(Some(&activated), false, removed).is_active());
        assert!(Stamp::decide(Some(&activated), false, identity(1, "main")).is_active());
        assert!(!Stamp::decide(None, true, identity(1, "main")).is_active(), "a copy of one");
    }
}
