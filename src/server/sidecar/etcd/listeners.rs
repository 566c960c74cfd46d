//! Opens the configured listeners for the etcd API: a Unix socket and TCP ports.

use super::auth::{AuthMethod, Authenticator, Token};
use super::import::StaleImports;
use super::server::{ListenerState, serve};
use super::tcp_port::TcpPort;
use super::tls::TlsListener;
use super::users::Users;
use super::{Etcd, member};
use crate::api::socket::Socket;
use crate::sidecar::bind;
use crate::sidecar::etcd_settings::{AuthSetting, Port};
use crate::sidecar::settings::SidecarSettings;
use paxos_ssh_interface::log::{info, warn};
use paxos_ssh_interface::wire::error::Failure;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Opens the listeners and spawns their tasks on `serving`. If the TCP ports use token
/// authentication, returns the token that all of their clients must present.
pub(in crate::sidecar) async fn open(
    mut etcd: Etcd,
    settings: &SidecarSettings,
    serving: &mut JoinSet<()>,
) -> Result<Option<Token>, Failure> {
    let port = settings.etcd_port.clone();
    let import = settings.etcd_import.clone();
    etcd.advertised_id = port.as_ref().and_then(|it| it.advertised.as_deref()).map(member::id_of);
    let awaits_import = import.is_some();
    etcd.awaits_import = Arc::new(awaits_import.into());
    let etcd = Arc::new(etcd);

    let mut listeners = Vec::new();
    for listen in port.iter().flat_map(|port| &port.listens) {
        listeners.push((*listen, TcpPort::open(listen.address, awaits_import).await?));
    }
    let ports = Vec::from_iter(listeners.iter().map(|(_, it)| it.clone()));
    let stale = StaleImports::open(settings, &ports);
    if let Some(import) = import {
        etcd.metrics.awaits_import.set(1);
        serving.spawn(Arc::clone(&etcd).await_import(import, ports, stale));
    }

    let new_state = |url: String, members, auth, connections_max: usize| {
        info!(
            url,
            connections_max,
            "etcd's API {} served",
            if awaits_import { "will be" } else { "is" }
        );
        ListenerState::new(Arc::clone(&etcd), url, members, auth, connections_max)
    };
    if let Some(path) = settings.etcd_socket.clone() {
        let socket = bind(&path, |path| Socket::bind(path, settings.access))?;
        let path = std::path::absolute(&path).unwrap_or(path);
        let state = new_state(
            format!("unix://{}", path.display()),
            Vec::new(),
            None,
            settings.connections_max,
        );
        serving.spawn(serve(socket, state));
    }
    serving.spawn(Arc::clone(&etcd).monitor_quorum());

    // The TCP ports share one authenticator, and one TLS configuration (`trust`).
    let Some(port) = port else { return Ok(None) };
    let auth_method = auth_method(&port, &etcd, serving).await?;
    let token =
        if let Some(AuthMethod::Token(token)) = &auth_method { Some(token.clone()) } else { None };
    let authenticator =
        auth_method.map(|auth_method| Arc::new(Authenticator::new(auth_method, port.trusts_names)));
    let trust =
        port.tls.clone().map(|files| super::tls_files::open(files, &etcd.metrics)).transpose()?;
    let default_max =
        super::tcp_port::connections_possible(listeners.len()).max(settings.connections_max);
    let connections_max = settings.port_connections_max.unwrap_or(default_max);
    for (listen, mut listener) in listeners {
        let url = format!("{}{}", listen.scheme(), listener.address);
        listener.networks = port.networks_of(listen);
        if listener.networks.is_some() {
            let needs_password = authenticator.is_some();
            warn!(url, needs_password, "this port is unencrypted, and trusts etcd_trust_network");
        }
        let state = new_state(url, port.members_at(listen), authenticator.clone(), connections_max);
        match trust.clone() {
            Some(trust) if listen.is_tls => {
                serving.spawn(serve(TlsListener::start(listener, trust), state))
            }
            _ => serving.spawn(serve(listener, state)),
        };
    }
    Ok(token)
}

async fn auth_method(
    port: &Port,
    etcd: &Arc<Etcd>,
    serving: &mut JoinSet<()>,
) -> Result<Option<AuthMethod>, Failure> {
    Ok(match port.login.clone() {
        AuthSetting::None => None,
        AuthSetting::Token(file) => {
            let token = Token::open(file, etcd).await?;
            serving.spawn(token.clone().keep_reloading(etcd.stop.clone()));
            Some(AuthMethod::Token(token))
        }
        AuthSetting::Users(file) => {
            let (users, following) = Users::open(file, Arc::clone(etcd)).await?;
            serving.spawn(following);
            Some(AuthMethod::Users(users))
        }
    })
}
