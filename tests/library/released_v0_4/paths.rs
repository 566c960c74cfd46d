//! The public paths that `released_paths.rs` does not list already.

paths! {
    client { Attach Change Compare Detail Event History HistoryOptions Item Items KeyRange Lease
        LeaseHolder LeaseId LeaseInfo Lock LockOptions Op OpResult RangeRead Registration Relation
        SortBy Target Txn TxnResult View Watch WatchOptions }
    client::blocking { Lease Lock Registration View Watch }
    config { DEFINITIONS Environment FILE_BYTES_MAX Loaded Location PeerHint Place Problem
        QuorumSizes Settings SettingsError Source SshSettings StoreLimit TimeoutBounds Timeouts
        read_some }
    config::autopilot { AutopilotMode AutopilotSettings }
    config::definitions { DEFINITIONS Definition Otherwise VARIABLE_PREFIX named }
    config::kind { Bounds Field Kind }
    config::leader { LeaderSettings }
    config::live { Change LiveSettings Standing }
    config::tenants { TenantLimits }
    controller::backup { save }
    controller::bench { bench clean }
    controller::host::agent::background { DAEMONISE SUPERVISE become_daemon become_service }
    controller::host::agent::lifecycle { STOP_LIMIT }
    controller::host::agent::local { LocalHost }
    controller::host::agent::remains { Remains SURVEY VOTES_BYTES_MAX }
    controller::host::agent::systemd { Service Systemd }
    controller::host::lock { LockOwner }
    controller::host::reach { }
    controller::host::reach::bootstrap { Bootstrap Machine }
    controller::host::reach::child { Tethered deaf end_all }
    controller::host::reach::connect_error { ConnectError }
    controller::host::reach::host_pool { HostPool }
    controller::host::reach::login { Login SSH forget_shared }
    controller::host::reach::pod_host { PodHost }
    controller::host::reach::remote { RemoteHost }
    controller::host::reach::run { CommandOutput run }
    controller::host::reach::tunnel { TUNNEL run }
    controller::host::wait { in_parallel poll_until }
    controller::inventory::init { inventory_text }
    controller::inventory::yaml { DEPTH_MAX Entry FILE_BYTES_MAX Form NODES_MAX Node ParseError
        Scalar Value YamlFault parse }
    controller::kubernetes { secret }
    controller::nodes { restart wait_until_it_serves }
    controller::reach::child { Tethered deaf end_all }
    controller::reach::connect_error { ConnectError }
    controller::reach::login { Login SSH forget_shared }
    controller::reach::run { CommandOutput run }
    controller::reach::tunnel { TUNNEL run }
    controller::status { status }
    controller::verify { verify_cluster }
    disk { LogDamage }
    disk::log::memory { MemoryDisk MemoryLog }
    disk::log::reader { Reader }
    disk::log::writer { Failure Removal Spare Step Writer }
    disk::snapshots::backup { BackupFile SnapshotStream digest_text is_snapshot restore }
    disk::snapshots::reader { Checked SnapshotError check lacks_rows }
    disk::snapshots::thread { DiskSnapshots open open_stepped watched }
    disk::snapshots::worker { SnapshotWorker }
    files { }
    files::encoding { Decoder NotUtf8 check decode decode_lossy read_to_string }
    files::file_lock { FileLock }
    files::home_path { deserialize resolved }
    files::yaml { DEPTH_MAX Entry FILE_BYTES_MAX Form NODES_MAX Node ParseError Scalar Value
        YamlFault parse }
    files::yaml_slips { find }
    node::handle { ViewOrigin }
    node::members { }
    node::members::contacts { Contacts }
    node::observe { }
    node::observe::recorder { Detail EVENTS_MAX Peers RECALL_EVENTS_MAX Recalled Recorded }
    node::observe::report { Identity }
    node::observe::status { AutopilotStatus Gossiped Health HttpStatus MemberStatus NODE_LOOP
        NodeState NodeStatus PeerState RUNTIME_LOOP RoleName SnapshotStatus StoreStatus
        TransferStatus }
    node::observe::story { to_event told }
    node::observe::trace { Traced }
    node::requests { }
    node::runtime { }
    node::runtime::clock { SystemWorld }
    node::runtime::gossip { GossipInbox GossipTask GossipView }
    node::runtime::handle { Borrowed NodeHandle Sight SnapshotStream ViewOrigin }
    node::runtime::inbox { CLIENT_EVENTS_MAX Inbox PEER_EVENTS_MAX }
    node::runtime::links { Arrivals Departures lane }
    node::runtime::runner { Runner watched }
    node::snapshots { }
    node::snapshots::schedule { SNAPSHOT_AFTER }
    node::start { }
    node::start::genesis { FoundingError GENESIS_FILE found may_pass }
    node::start::restored { SNAPSHOTS }
    node::start::unsafe_recovery { take_up }
    node::state { }
    node::state::backlog { TURN_WORK_MAX }
    node::state::caller { Caller }
    node::state::event { Answered Asked ChangeMembers Event Lookup Read Recall Reply RequestError
        TakeSnapshot Trace Transfer Write }
    node::state::timeouts { Measured Smoothed hung timing }
    node::state::world { AppliedSlot Peers SlotTask TICK World }
    node::story { to_event }
    paxos::effects { PendingPledge }
    paxos::lanes { BulkLane }
    paxos::members { }
    paxos::members::change { ChangeError MEMBERS_MAX MemberChange RoleSet is_node_name }
    paxos::members::reconfiguration { ChangeRefused }
    paxos::members::unsafe_recovery { UnsafeRecovery UnsafeRecoveryError is_known_chosen
        known_chosen recovery_records }
    paxos::proposer::mark { Leadership Mark }
    paxos::proposer::stamps { }
    sidecar { header_refusals refusals translates }
    sidecar::http { header_refusals }
    store::answer { Answer Question }
    store::cost { COMPARED_BYTES_MAX COMPARED_ROWS_MAX KEPT_BYTES_MAX LARGE_WORK }
    store::engine { Row }
    store::events { Event Events Poll Position }
    store::history { }
    store::history::lookback { Change Changes Lookback }
    store::history::undo { Goal Part Step Undo Verdict }
    store::import { ImportSize ImportStep Imported }
    store::leases { LeaseInfo }
    store::locks { Contender Standing trusted_millis }
    store::outcome { Budget Outcome Refusal TxnOutcome }
    store::outcome::code { OutcomeCode }
    store::range { At Detail Item Items KeyRange KeyValue LeaseId Position RangeRead SortBy }
    store::request { At Consistency LeaseFilter Page Record Request Response Scan Usage }
    store::txn { Attach Compare Op OpResult Relation Target Txn TxnResult }
    store::upkeep { HistoryLimit Upkeep }
    transport::client::config_text { ANY_NODE Subject Unbalanced Unwritable arguments escape_tokens
        expand_tokens expand_variables split_line }
    transport::client::credentials { CredentialsError load_host_check load_identity }
    transport::counters { Counters }
    transport::peers::gossip { GOSSIP_SUBSYSTEM GossipArrival GossipLinks }
    transport::peers::routes { Reach }
    transport::pki { }
    transport::pki::bundle { Bundle BundleError Ca CaRole CaStage NAMESPACE Replay Revocation
        Signature fingerprint }
    transport::pki::ca_key { Agent AgentKey CaKey Signing }
    transport::pki::certify { Algorithm BACKDATE Certificate IssueError PersonGrant PrivateKey
        PublicKey Validity ca_comment certificate_line host_certificate load_key_file
        load_private_key new_key peer_certificate person_certificate print public_line
        with_passphrase write_file write_private_key }
    transport::pki::diagnosis { CertificateFacts Diagnosis Presented diagnose }
    transport::pki::identity { BUNDLE HOST_CERTIFICATE ListedKey MEMBERS NODE_KEY NodeKeys
        PEER_CERTIFICATE PEOPLE PeerExpiry Principal ROOT Refusal Trust TrustError accept_host
        check_person_key host_principal is_person_name load_key_file load_private_key node_principal
        person_principal right_principal }
    transport::pki::keyring { CertificateLife KEPT Keyring Numbers ReloadError SignedBundle Standing
        }
    transport::pki::live { LiveTrust }
    transport::pki::no_follow { Account Confined read split }
    transport::pki::node_key { NEXT_NODE_KEY ensure ensure_next line_in_use settle }
    transport::pki::rights { Rights RightsError }
    transport::pki::source { AddressList }
    transport::pki::succession { Published Succession }
    transport::server::session { AttachedInput AttachedOutput Attachment EXIT_UNFINISHED ExecRequest
        ExecSession Gone Output OutputEvent Pty Stdin }
    wire::error { Code Failure health_exit status_exit }
    wire::log { }
    wire::log::command { publishes_bundle refuses_request_id request_in request_number written_key }
    wire::log::configuration { }
    wire::log::entry { }
    wire::log::genesis { BACKUP_FILE GenesisError GenesisFile Restored decode_genesis encode_genesis
        }
    wire::log::marks { decode_upkeep encode_upkeep marked renewed_leases revision_jump split_mark }
    wire::log::record { decode_checkpoint decode_record encode_checkpoint encode_record }
    wire::log::recovery_file { RECOVERY_FILE RecoveryFileError decode_recovery decode_vote
        encode_recovery encode_vote }
    wire::log::snapshot_head { FileHead decode_head encode_head }
    wire::peer::body { PeerMessage decode_peer encode_peer }
    wire::peer::call_back { LINE_BYTES Offer Ticket decode_offer encode_offer }
    wire::peer::condition { Condition Report decode_report encode_report }
    wire::peer::gossip { GOSSIP_BYTES_MAX decode_gossip encode_gossip }
    wire::peer::member_call { ChangeProgress KnownMembers MemberAddress MemberMessage MemberSpace
        MembersChanged }
    wire::peer::message { decode_message encode_message }
    wire::peer::sites { Distances Placed SiteMessage }
    wire::peer::snapshot_call { SnapshotMessage }
    wire::peer::store_call { Found LISTED_MAX Query SEQUENCES_MAX StoreAnswer StoreCall }
    wire::peer::trace_call { EVENTS_MAX TraceMessage }
    wire::show { }
    wire::show::answer { LineId Page Record not_found render_failure write_record write_row }
    wire::show::escape { harmless one_line printable visible visible_value }
    wire::show::event { Columns Direction Moment ProtocolEvent What }
    wire::show::probe { Check Probe ProbeReport }
    wire::show::report { AutopilotReport BallotReport BundleReport CertificateReport
        CertificatesReport GossipReport HealthReport HttpReport JsonId MemberReport QuorumReport
        SnapshotReport SnapshotTransferReport StallReport StatusReport StoreReport UnreachableMember
        health_exit mebibytes members_table status_exit table }
    wire::show::settings_report { ChangeReport ChangesReport SettingHelp SettingReport
        SettingsReport }
    wire::show::snapshot_file { SnapshotFileReport }
    wire::show::trace { LearnedReport ProposalReport TraceReport TraceSummary }
    wire::words::grammar { COMMON_FLAGS FlagSpec Sorted VERBS VerbSpec asks_for_json forms named
        nearest sort verb }
    wire::words::help { about no_shell overview }
    wire::words::logs { GREP_BYTES_MAX LOG_LINES_DEFAULT LOG_LINES_MAX LogQuery }
    wire::words::member_words { refusal }
    wire::words::request { BATCH_WINDOW_MAX ConfigVerb Consistency Format ID_BYTES_MAX
        LINE_BYTES_MAX LIST_ANSWER_BYTES_MAX LIST_LIMIT_MAX MetricsFormat SnapshotVerb
        TIMEOUT_DEFAULT TIMEOUT_MAX check_key_length parse_timeout split_id }
    wire::words::spelling { }
    wire::words::verb { ConfigVerb Consistency Format MetricsFormat SnapshotVerb }
}
