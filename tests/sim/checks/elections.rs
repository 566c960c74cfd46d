//! Checks that few ballots are needed once all faults are healed.
//!
//! No protocol can guarantee progress (Fischer, Lynch, Paterson 1985), so a tight limit per seed
//! would fail on bad luck. Instead, the distribution over all seeds is checked at the end. The
//! limit in this file is far above what a healthy cluster needs, and only catches proposers that
//! preempt each other forever.

use super::violated;

/// The maximum number of ballots after healing, for one seed. It is dozens of times the median.
const CAMPAIGNS_MAX: u64 = 60;

/// Counts the campaigns of one simulation. A *campaign* is a phase 1, and uses a new ballot.
#[derive(Default)]
pub struct Elections {
    campaigns: u64,
    /// The value of `campaigns` when the faults were healed.
    before_healing: u64,
}

impl Elections {
    /// Records that a proposer started phase 1.
    pub fn record_campaign(&mut self) {
        self.campaigns += 1;
    }

    /// Returns how often any node has started phase 1.
    pub fn campaigns(&self) -> u64 {
        self.campaigns
    }

    /// Marks the moment at which all faults are healed.
    pub fn on_faults_healed(&mut self) {
        self.before_healing = self.campaigns;
    }

    /// Checks and returns the number of ballots since healing. Called once the cluster has
    /// recovered.
    pub fn check_since_healing(&self) -> u64 {
        let campaigns = self.campaigns - self.before_healing;
        if campaigns > CAMPAIGNS_MAX {
            violated("elections", &format!("{campaigns} ballots after everything was healed"));
        }
        campaigns
    }
}
