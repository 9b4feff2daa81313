//! What a volume stores about its activation, and how a writer tells from it that the volume is a copy (D160, D164).

use registry::{Activation, ActivationState, Client, text};
use serde::{Deserialize, Serialize};
use types::VolumeId;
use volume::patiently;

use crate::process::signals::asked_to_stop;
use crate::roles::region;

/// The epochs from which an undo last brought a volume back after another had had its name (`control` C91).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Returns {
    /// The other had a writer.
    served: Option<u64>,
    /// It ran its background work, too.
    active: Option<u64>,
}

impl Returns {
    /// The control plane lists them among the volume's ended memberships. Also gives those.
    fn split_off(listed: &str) -> (Returns, Option<String>) {
        let (mut returns, mut memberships) = (Returns::default(), Vec::new());
        for word in listed.split_whitespace() {
            match word.split_once(':') {
                Some(("overtaken", epoch)) => returns.served = epoch.parse().ok(),
                Some(("overtaken-by-active", epoch)) => returns.active = epoch.parse().ok(),
                _ => memberships.push(word),
            }
        }
        (returns, (!memberships.is_empty()).then(|| memberships.join(" ")))
    }

    /// Those that no writer has stamped yet.
    fn new_since(self, stored: Option<&Stamp>) -> Returns {
        let seen = stored.map(|stored| stored.identity.returns).unwrap_or_default();
        Returns {
            served: self.served.filter(|_| self.served != seen.served),
            active: self.active.filter(|_| self.active != seen.active),
        }
    }

    fn or(self, other: Returns) -> Returns {
        Returns { served: self.served.or(other.served), active: self.active.or(other.active) }
    }
}

/// What tells a volume from its copies, which have the same content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    #[serde(with = "text")]
    volume: VolumeId,
    /// A volume that a region sets aside keeps its id and gets another name.
    name: String,
    /// A former primary that is removed from its global database keeps both. The ids are separated by spaces.
    #[serde(default)]
    ended_membership: Option<String>,
    #[serde(default)]
    returns: Returns,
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
        let listed = match control.activation(volume) {
            Ok(view) => view.ended_membership,
            Err(error) if error.is_temporary() => return Err(error),
            // An older control plane.
            Err(_) => None,
        };
        let (returns, ended_membership) = Returns::split_off(&listed.unwrap_or_default());
        Ok(Identity { volume, name: name.to_owned(), ended_membership, returns, is_global: false })
    }

    /// The identity of the volume that this daemon has just opened.
    ///
    /// # Errors
    /// When the daemon is asked to stop before the control plane answers.
    pub fn of_writer(control: &Client, volume: VolumeId, name: &str) -> anyhow::Result<Identity> {
        let ask = || Identity::ask(control, volume, name);
        let identity = patiently("ask whether the volume is a copy", &asked_to_stop, ask)?;
        Ok(Identity { is_global: region::is_global(), ..identity })
    }

    /// Whether clients may have followed another volume under this one's name since `stored` was written.
    #[must_use]
    pub fn is_overtaken(&self, stored: Option<&Stamp>) -> bool {
        self.returns.new_since(stored).served.is_some()
    }

    fn removals(&self) -> impl Iterator<Item = &str> {
        self.ended_membership.iter().flat_map(|ids| ids.split(' '))
    }

    fn continues(&self, stamped: &Identity) -> bool {
        let was_removed = self.removals().any(|id| stamped.removals().all(|known| known != id));
        let is_same = self.volume == stamped.volume && self.name == stamped.name;
        !was_removed && (self.is_global || is_same)
    }
}

/// A volume's activation, and the identity that it holds for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    identity: Identity,
    pub(super) activation: Activation,
    /// It is being checked only because it has returned, so nothing but a subscription keeps it inactive.
    #[serde(default)]
    pub(super) has_returned: bool,
}

impl Stamp {
    /// The stamp that a volume is to have from now on. `is_marked`: a restore, a clone or an import has marked it as a
    /// new copy. A volume with neither a mark nor a stamp is new, upgraded or from an earlier release, and active.
    #[must_use]
    pub fn decide(stored: Option<&Stamp>, is_marked: bool, identity: Identity) -> Stamp {
        let continued = stored.filter(|stored| !is_marked && identity.continues(&stored.identity));
        let identity = Identity { is_global: false, ..identity };
        if let Some(stored) = continued {
            // Another region's removals stay, or they would look new when it is the primary again.
            let ended_membership = stored.identity.ended_membership.clone();
            let returns = identity.returns.or(stored.identity.returns);
            let identity = Identity { ended_membership, returns, ..identity };
            return Stamp { identity, ..stored.clone() };
        }
        let is_copy = is_marked || stored.is_some();
        let state = if is_copy { ActivationState::Checking } else { ActivationState::Active };
        Stamp { identity, activation: Activation::new(state), has_returned: false }
    }

    /// The same for an engine with subscriptions, whose position is kept by their publisher. A volume is checked again
    /// when it returns after an active one, which may have taken changes.
    #[must_use]
    pub fn decide_for_subscriber(
        stored: Option<&Stamp>,
        is_marked: bool,
        identity: Identity,
    ) -> Stamp {
        let may_lack_changes = identity.returns.new_since(stored).active.is_some();
        let mut stamp = Stamp::decide(stored, is_marked, identity);
        if may_lack_changes && stamp.is_active() {
            stamp.activation = Activation::new(ActivationState::Checking);
            stamp.has_returned = true;
        }
        stamp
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
        let returns = Returns::default();
        Identity { volume, name, ended_membership: None, returns, is_global: false }
    }

    #[test]
    fn a_return_counts_until_a_writer_has_stamped_it() {
        let returned =
            |listed| Identity { returns: Returns::split_off(listed).0, ..identity(1, "main") };
        let both = "overtaken:7 overtaken-by-active:7";
        assert_eq!(Returns::split_off(&format!("m {both} n")).1.as_deref(), Some("m n"));
        let original = Stamp::decide(None, false, identity(1, "main"));
        for stored in [None, Some(&original)] {
            let decide = |listed| Stamp::decide_for_subscriber(stored, false, returned(listed));
            assert!(!returned("").is_overtaken(stored));
            assert!(returned("overtaken:7").is_overtaken(stored));
            assert!(decide("overtaken:7").is_active(), "its successor was inactive");
            assert!(Stamp::decide(stored, false, returned(both)).is_active());

            let mut stamp = decide(both);
            assert!(stamp.has_returned && stamp.activation.state == Checking);
            assert_eq!(Stamp::decide_for_subscriber(Some(&stamp), false, returned(both)), stamp);
            stamp.activation = Activation::new(Active);
            // Another region knows nothing of it.
            for listed in [both, "", both] {
                assert!(!returned(listed).is_overtaken(Some(&stamp)));
                stamp = Stamp::decide_for_subscriber(Some(&stamp), false, returned(listed));
                assert!(stamp.is_active());
            }
            assert!(returned("overtaken:12").is_overtaken(Some(&stamp)));
        }
    }

    #[test]
    fn a_state_holds_only_for_the_identity_that_it_was_stored_for() {
        let removed = Identity { ended_membership: Some("m".to_owned()), ..identity(1, "main") };
        let promoted = Identity { is_global: true, ..identity(2, "west") };
        for before in [Active, Inactive] {
            let activation = Activation::new(before);
            let stored = Stamp { identity: identity(1, "main"), activation, has_returned: false };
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

    #[test]
    fn a_removal_makes_a_copy_once_even_within_another_global_database() {
        let region = |volume, removals: Option<&str>| Identity {
            ended_membership: removals.map(str::to_owned),
            is_global: true,
            ..identity(volume, "main")
        };
        let of_primary = Stamp::decide(None, false, identity(1, "main"));
        for volume in [1, 2] {
            let founder = region(volume, Some("m"));
            let mut stamp = Stamp::decide(Some(&of_primary), false, founder.clone());
            assert_eq!(stamp.activation.state, Checking, "no writer has run since the removal");

            stamp.activation = Activation::new(Active);
            for next in [region(3, None), founder] {
                stamp = Stamp::decide(Some(&stamp), false, next);
                assert!(stamp.is_active(), "a switchover and back");
            }
            assert!(!Stamp::decide(Some(&stamp), false, region(volume, Some("m n"))).is_active());
        }
    }
}
