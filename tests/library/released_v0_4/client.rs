//! The shapes of the items in `client`.

use super::names::*;
use paxos_ssh::client;

structs! {
    ClientEntry { key: Bytes, value: Bytes, revision: u64 }
    History { changes: Vec<LookbackChange>, first_revision: u64, revision: u64, more: bool; .. }
    HistoryOptions { since: Option<Duration>, from_revision: Option<u64>, user: Option<String>,
        values: bool, limit: Option<u64>; .. }
    LeaseHolder { age_seconds: u64, user: Option<String>, note: Option<String>; .. }
    Open { client: RpcClient, connection: Option<Arc<ClientConnection>> }
    ChannelGone {}
    CommandStream { input: StreamInput, output: StreamOutput }
    [T, E] First<T, E> { opened: Option<(usize, T)>, closed: Vec<(usize, E)> }
    HostBlock { name: String; .. }
    SshConfigNode { name: String, endpoint: Endpoint, identity: ClientIdentity; .. }
    SshConfig { hosts: Vec<HostBlock>; .. }
}

enums! {
    ClientError { NotFound { 0: FailureFailure }, ConditionFailed { 0: FailureFailure }, NoQuorum {
        0: FailureFailure }, UnknownOutcome { failure: FailureFailure, request_id: String }, Denied
        { 0: FailureFailure }, Busy { 0: FailureFailure }, NoSpace { 0: FailureFailure }, Invalid {
        0: FailureFailure }, Compacted { 0: FailureFailure }, NotAcquired { 0: FailureFailure },
        Lost { 0: FailureFailure }, Settings { 0: FailureFailure }, Other { 0: FailureFailure }; _ }
    ChannelEvent { Stdout { 0: Bytes }, Stderr { 0: Bytes }, Exit { 0: u32 }, Closed { 0: String } }
    AskError { Unreachable { 0: String }, Denied { 0: String }, Broken { 0: String }, Unsendable {
        0: String } }
    NodeEndpoint { Node { 0: Box<SshConfigNode> }, Socket { 0: PathBuf } }
    OpenEndpoint { Node { 0: Box<ClientConnection> }, Socket { 0: PathBuf, 1: UnixStream } }
    StreamInput { Ssh { 0: ChannelSender }, Socket { 0: OwnedWriteHalf } }
    StreamOutput { Ssh { 0: ChannelReceiver, 1: Box<ClientConnection> }, Socket {
        0: TokioSyncMpscReceiver<ChannelEvent> } }
    CallError { Failed { 0: FailureFailure }, Lost { 0: String }, NotSent { 0: String } }
    ConfigError { Read { path: PathBuf, source: IoError }, Line { path: PathBuf, line: usize,
        reason: String }, Unknown { path: PathBuf, name: String, known: String }, Missing {
        path: PathBuf, name: String, option: &'static str }, Unusable { path: PathBuf, name: String,
        option: &'static str }, Expansion { path: PathBuf, name: String, option: &'static str,
        text: String, reason: String }, Credentials { name: String, source: CredentialsError } }
}

constants! {
    client::TIMEOUT_MAX: Duration;
}

functions! {
    ClientClient::lease(&ClientClient, Duration).awaited -> Result<ClientLease, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] ClientClient::register(&ClientClient, T0, T1,
        Duration).awaited -> Result<ClientRegistration, ClientError>;
    ClientClient::lease_info(&ClientClient, LeaseId).awaited -> Result<LeaseInfo, ClientError>;
    ClientClient::revoke(&ClientClient, LeaseId).awaited -> Result<(), ClientError>;
    [T0: AsRef<[u8]>] ClientClient::lock(&ClientClient, T0, LockOptions).awaited
        -> Result<ClientLock, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] ClientClient::elect(&ClientClient, T0, T1,
        LockOptions).awaited -> Result<ClientLock, ClientError>;
    ClientClient::history(&ClientClient, KeyRange, HistoryOptions).awaited -> Result<History,
        ClientError>;
    ClientClient::txn(&ClientClient, Txn).awaited -> Result<TxnResult, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] ClientClient::put_with(&ClientClient, T0, T1, Attach).awaited
        -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] ClientClient::get_at(&ClientClient, T0, u64).awaited -> Result<ClientEntry,
        ClientError>;
    [T0: AsRef<[u8]>] ClientClient::count(&ClientClient, T0).awaited -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] ClientClient::delete_prefix(&ClientClient, T0).awaited -> Result<u64,
        ClientError>;
    ClientClient::compact(&ClientClient, u64).awaited -> Result<(), ClientError>;
    [T0: AsRef<[u8]>] ClientClient::export(&ClientClient, T0).awaited -> Result<Vec<u8>,
        ClientError>;
    ClientClient::import(&ClientClient, &[u8]).awaited -> Result<u64, ClientError>;
    [T0: AsRef<Path>] ClientClient::open(T0) -> Result<ClientClient, ClientError>;
    ClientClient::with_timeout(&ClientClient, Duration) -> ClientClient;
    [T0: Into<String>] ClientClient::with_request_id(&ClientClient, T0) -> ClientClient;
    [T0: AsRef<[u8]>] ClientClient::get(&ClientClient, T0).awaited -> Result<ClientEntry,
        ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] ClientClient::put(&ClientClient, T0, T1).awaited
        -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] ClientClient::cas(&ClientClient, T0, u64, T1).awaited
        -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] ClientClient::delete(&ClientClient, T0).awaited -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] ClientClient::list(&ClientClient, T0).awaited -> Result<Vec<ClientEntry>,
        ClientError>;
    [T0: AsRef<[u8]>] ClientClient::view(&ClientClient, T0) -> ClientView;
    ClientClient::watch(&ClientClient, KeyRange, WatchOptions).awaited -> Result<ClientWatch,
        ClientError>;
    [T0: AsRef<[u8]>] ClientClient::observe(&ClientClient, T0) -> ClientWatch<Item>;
    [T0: AsRef<[u8]>] ClientClient::observe_with_vacancies(&ClientClient, T0)
        -> ClientWatch<Option<Item>>;
    ClientEntry::text(&ClientEntry) -> Result<&str, Utf8Error>;
    ClientLease::id(&ClientLease) -> LeaseId;
    ClientLease::is_lost(&ClientLease) -> bool;
    ClientLease::lost(&ClientLease).awaited -> ClientError;
    ClientLease::revoke(ClientLease).awaited -> Result<(), ClientError>;
    ClientLock::token(&ClientLock) -> u64;
    ClientLock::is_held(&ClientLock) -> Compare;
    ClientLock::lease(&ClientLock) -> LeaseId;
    ClientLock::is_lost(&ClientLock) -> bool;
    ClientLock::lost(&ClientLock).awaited -> ClientError;
    ClientLock::release(ClientLock).awaited -> Result<(), ClientError>;
    LockOptions::ttl(LockOptions, Duration) -> LockOptions;
    LockOptions::wait(LockOptions, Duration) -> LockOptions;
    LockOptions::holders(LockOptions, u64) -> LockOptions;
    ClientRegistration::withdraw(ClientRegistration).awaited -> Result<(), ClientError>;
    ClientView::items(&ClientView) -> &BTreeMap<Bytes, Item>;
    ClientView::revision(&ClientView) -> Option<u64>;
    ClientView::is_loaded(&ClientView) -> bool;
    ClientView::is_cut_off(&ClientView) -> bool;
    ClientView::changed(&mut ClientView).awaited -> Result<(), ClientError>;
    [T] ClientWatch::next(&mut ClientWatch<T>).awaited -> Option<Result<T, ClientError>>;
    WatchOptions::from_revision(WatchOptions, u64) -> WatchOptions;
    WatchOptions::initial(WatchOptions) -> WatchOptions;
    WatchOptions::previous(WatchOptions) -> WatchOptions;
    Backoff::next_wait(&mut Backoff) -> Duration;
    BlockingClient::txn(&BlockingClient, Txn) -> Result<TxnResult, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] BlockingClient::put_with(&BlockingClient, T0, T1, Attach)
        -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::get_at(&BlockingClient, T0, u64) -> Result<ClientEntry,
        ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::count(&BlockingClient, T0) -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::delete_prefix(&BlockingClient, T0) -> Result<u64,
        ClientError>;
    BlockingClient::compact(&BlockingClient, u64) -> Result<(), ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::export(&BlockingClient, T0) -> Result<Vec<u8>, ClientError>;
    BlockingClient::history(&BlockingClient, KeyRange, HistoryOptions) -> Result<History,
        ClientError>;
    BlockingClient::import(&BlockingClient, &[u8]) -> Result<u64, ClientError>;
    BlockingClient::watch(&BlockingClient, KeyRange, WatchOptions) -> Result<BlockingWatch,
        ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::observe(&BlockingClient, T0) -> BlockingWatch<Item>;
    [T0: AsRef<[u8]>] BlockingClient::observe_with_vacancies(&BlockingClient, T0)
        -> BlockingWatch<Option<Item>>;
    [T0: AsRef<[u8]>] BlockingClient::view(&BlockingClient, T0) -> BlockingView;
    BlockingClient::lease(&BlockingClient, Duration) -> Result<BlockingLease, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] BlockingClient::register(&BlockingClient, T0, T1, Duration)
        -> Result<BlockingRegistration, ClientError>;
    BlockingClient::lease_info(&BlockingClient, LeaseId) -> Result<LeaseInfo, ClientError>;
    BlockingClient::revoke(&BlockingClient, LeaseId) -> Result<(), ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::lock(&BlockingClient, T0, LockOptions) -> Result<BlockingLock,
        ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] BlockingClient::elect(&BlockingClient, T0, T1, LockOptions)
        -> Result<BlockingLock, ClientError>;
    [T0: AsRef<Path>] BlockingClient::open(T0) -> Result<BlockingClient, ClientError>;
    BlockingClient::with_timeout(&BlockingClient, Duration) -> BlockingClient;
    [T0: Into<String>] BlockingClient::with_request_id(&BlockingClient, T0) -> BlockingClient;
    [T0: AsRef<[u8]>] BlockingClient::get(&BlockingClient, T0) -> Result<ClientEntry, ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] BlockingClient::put(&BlockingClient, T0, T1) -> Result<u64,
        ClientError>;
    [T0: AsRef<[u8]>, T1: AsRef<[u8]>] BlockingClient::cas(&BlockingClient, T0, u64, T1)
        -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::delete(&BlockingClient, T0) -> Result<u64, ClientError>;
    [T0: AsRef<[u8]>] BlockingClient::list(&BlockingClient, T0) -> Result<Vec<ClientEntry>,
        ClientError>;
    BlockingLease::id(&BlockingLease) -> LeaseId;
    BlockingLease::is_lost(&BlockingLease) -> bool;
    BlockingLease::lost(&BlockingLease) -> ClientError;
    BlockingLease::revoke(BlockingLease) -> Result<(), ClientError>;
    BlockingLock::token(&BlockingLock) -> u64;
    BlockingLock::is_held(&BlockingLock) -> Compare;
    BlockingLock::lease(&BlockingLock) -> LeaseId;
    BlockingLock::is_lost(&BlockingLock) -> bool;
    BlockingLock::lost(&BlockingLock) -> ClientError;
    BlockingLock::release(BlockingLock) -> Result<(), ClientError>;
    BlockingView::changed(&mut BlockingView) -> Result<(), ClientError>;
    [N: Opens] ClientClusterCluster::new(Vec<N>) -> ClientClusterCluster<N>;
    [N: Opens] ClientClusterCluster::call(&ClientClusterCluster<N>, RpcCall, Duration).awaited
        -> Result<RpcReply, FailureFailure>;
    [This: Opens] This::open(&This, Duration).awaited -> Result<Open, String>;
    [This: Opens] This::name(&This) -> &str;
    [This: Opens] This::refused_key(&This) -> bool;
    NodeEndpoint::name(&NodeEndpoint) -> String;
    NodeEndpoint::open(&NodeEndpoint, Duration).awaited -> Result<OpenEndpoint, AskError>;
    NodeEndpoint::ask(&NodeEndpoint, &[u8], Duration).awaited -> Result<CommandStream, AskError>;
    OpenEndpoint::ask(OpenEndpoint, &[u8], Duration).awaited -> Result<CommandStream, AskError>;
    StreamInput::send(&mut StreamInput, Bytes).awaited -> Result<(), ChannelGone>;
    StreamInput::end(&mut StreamInput).awaited -> Result<(), ChannelGone>;
    StreamInput::interrupt(&mut StreamInput).awaited -> Result<(), ChannelGone>;
    StreamOutput::next(&mut StreamOutput).awaited -> ChannelEvent;
    [T, E, F: Future<Output = Result<T, E>>, T0: IntoIterator<Item = F>]
        client::first::first(T0).awaited -> First<T, E>;
    [This: Receives] This::next(&mut This).awaited -> ChannelEvent;
    RpcClient::open(&ClientConnection).awaited -> Result<RpcClient, ChannelError>;
    [T0: Sends, T1: Receives] RpcClient::start(T0, T1) -> RpcClient;
    RpcClient::is_open(&RpcClient) -> bool;
    RpcClient::call(&RpcClient, RpcCall, Duration).awaited -> Result<RpcReply, CallError>;
    [This: Sends] This::send(&mut This, Bytes).awaited -> bool;
    SshConfigNode::new(String, Endpoint, ClientIdentity) -> SshConfigNode;
    SshConfigNode::reread(&SshConfigNode) -> SshConfigNode;
    SshConfig::load(&Path) -> Result<SshConfig, ConfigError>;
    SshConfig::node(&SshConfig, &str, Option<&Path>) -> Result<SshConfigNode, ConfigError>;
}

traits! {
    ClientClient History BlockingClient RpcClient: [Clone + Send + Sync + Debug];
    ClientEntry: [Clone + Eq + From<RequestRecord> + PartialEq + Send + Sync + Debug];
    ClientError: [Clone + Eq + From<FailureFailure> + From<ErrorFailure> + PartialEq + Send + Sync +
        ErrorError + Display + Debug];
    HistoryOptions LockOptions WatchOptions: [Clone + Default + Send + Sync + Debug];
    ClientLease ClientLock ClientRegistration ClientView BlockingLease BlockingLock
        BlockingRegistration SshConfig: [Send + Sync + Debug];
    LeaseHolder ChannelEvent: [Clone + Eq + PartialEq + Send + Sync + Debug];
    Backoff: [Default + Send + Sync + Debug];
    BlockingView: [Send + Sync + Deref + Debug];
    Open CommandStream OpenEndpoint: [Send + Sync];
    ChannelGone: [Clone + Copy + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    AskError ConfigError: [Send + Sync + ErrorError + Display + Debug];
    NodeEndpoint: [Clone + Send + Sync];
    StreamInput: [Send + Sync + Sends];
    StreamOutput: [Send + Sync + Receives];
    CallError: [Clone + Eq + PartialEq + Send + Sync + ErrorError + Display + Debug];
    HostBlock: [Clone + Default + Eq + PartialEq + Send + Sync + Debug];
    SshConfigNode: [Clone + Send + Sync + Opens];
}

impl<This: Opens + Sync> Opens for Implementor<This, 0> {
    async fn open(&self, _: Duration) -> Result<Open, String> {
        any()
    }
    fn name(&self) -> &str {
        any()
    }
}

impl<This: Receives + Sync> Receives for Implementor<This, 0> {
    async fn next(&mut self) -> ChannelEvent {
        any()
    }
}

impl<This: Sends + Sync> Sends for Implementor<This, 0> {
    async fn send(&mut self, _: Bytes) -> bool {
        any()
    }
}
