//! The shapes of the items in `transport` that `released_v0_4/` does not check.

use super::names::*;
use paxos_ssh::transport;

functions! {
    identity(transport::config_text::Subject) -> Subject;
    identity(transport::config_text::Unbalanced) -> Unbalanced;
    identity(transport::config_text::Unwritable) -> Unwritable;
    identity(transport::credentials::CredentialsError) -> CredentialsError;
    identity(transport::pki::identity::NodeKeys) -> NodeKeys;
    identity(transport::pki::identity::Refusal) -> IdentityRefusal;
    identity(transport::pki::identity::TrustError) -> TrustError;
    identity(transport::gossip::GossipArrival) -> GossipArrival;
    identity(transport::gossip::GossipLinks) -> GossipLinks;
    identity(transport::bundle::Bundle) -> Bundle;
    identity(transport::bundle::BundleError) -> BundleError;
    identity(transport::bundle::Ca) -> Ca;
    identity(transport::bundle::CaRole) -> CaRole;
    identity(transport::bundle::CaStage) -> CaStage;
    identity(transport::bundle::Replay) -> Replay;
    identity(transport::bundle::Revocation) -> Revocation;
    identity(transport::bundle::Signature) -> BundleSignature;
    identity(transport::ca_key::Agent) -> Agent;
    identity(transport::ca_key::AgentKey) -> AgentKey;
    identity(transport::ca_key::CaKey) -> CaKey;
    identity(transport::certify::IssueError) -> IssueError;
    identity(transport::certify::PersonGrant) -> PersonGrant;
    identity(transport::certify::Validity) -> Validity;
    identity(transport::diagnosis::CertificateFacts) -> CertificateFacts;
    identity(transport::diagnosis::Diagnosis) -> Diagnosis;
    identity(transport::diagnosis::Presented) -> Presented;
    identity(transport::identity::ListedKey) -> ListedKey;
    identity(transport::identity::PeerExpiry) -> PeerExpiry;
    identity(transport::identity::Principal) -> Principal;
    identity(transport::identity::Trust) -> Trust;
    identity(transport::keyring::CertificateLife) -> CertificateLife;
    identity(transport::keyring::Keyring) -> Keyring;
    [T] identity(transport::keyring::Numbers<T>) -> Numbers<T>;
    identity(transport::keyring::ReloadError) -> ReloadError;
    identity(transport::keyring::SignedBundle) -> SignedBundle;
    identity(transport::keyring::Standing) -> KeyringStanding;
    identity(transport::live::LiveTrust) -> LiveTrust;
    identity(transport::confined::Account) -> Account;
    identity(transport::confined::Confined) -> Confined;
    identity(transport::rights::Rights) -> Rights;
    identity(transport::rights::RightsError) -> RightsError;
    identity(transport::source::AddressList) -> AddressList;
    identity(transport::succession::Published) -> Published;
    identity(transport::succession::Succession) -> Succession;
    ['a] identity(transport::session::AttachedInput<'a>) -> AttachedInput<'a>;
    ['a] identity(transport::session::AttachedOutput<'a>) -> AttachedOutput<'a>;
    identity(transport::session::Attachment) -> Attachment;
    identity(transport::session::ExecRequest) -> ExecRequest;
    identity(transport::session::ExecSession) -> ExecSession;
    identity(transport::session::Gone) -> Gone;
    identity(transport::session::Output) -> Output;
    identity(transport::session::OutputEvent) -> OutputEvent;
    identity(transport::session::Pty) -> Pty;
    identity(transport::server::session::Stdin) -> Stdin;
}

opaque_results! {
    Bundle::ca_keys(&Bundle, CaRole) -> [Iterator<Item = &'static PublicKey>];
}

traits! {
    KeyData: [From<&'static CaKey>];
    PrivateKey: [Signing];
    Rights: [FromStr<Err = RightsError>];
    AddressList: [FromStr<Err = String>];
}

implementations! {
    [This: Signing] This: [SigningKey];
    [This: PeerEvents] This: ['static + Send + Sync];
    [This: Sessions] This: ['static + Send + Sync];
    ['a] AttachedInput<'a>: [Debug + Send + Sync];
    ['a] AttachedOutput<'a>: [Debug + Send + Sync];
}

impl Signing for Implementor<(), 0> {}

impl Signer<SshKeySignature> for Implementor<(), 0> {
    fn try_sign(&self, _: &[u8]) -> Result<SshKeySignature, SignatureError> {
        any()
    }
}

impl From<&Implementor<(), 0>> for KeyData {
    fn from(_: &Implementor<(), 0>) -> KeyData {
        any()
    }
}
