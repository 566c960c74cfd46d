//! Entry points for timing tests that are implemented in other modules.

use crate::keys::revocation;
use crate::membership::{autopilot, members};
use crate::sidecar;

macro_rules! measuring {
    ($($module:ident::$test:ident,)*) => {$(
        #[test]
        fn $test() {
            let _share = crate::beside_one();
            $module::$test();
        }
    )*};
}

measuring! {
    autopilot::a_learner_takes_the_place_of_a_killed_acceptor_while_clients_write,
    members::a_client_takes_the_place_of_the_leader_under_load,
    revocation::revoking_an_operator_affects_every_node_and_no_other_client,
    sidecar::without_a_quorum_nothing_is_applied_and_a_stop_waits_for_answers,
}
