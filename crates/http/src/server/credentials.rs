//! The files with the tokens and the certificate of a server. It reads them again while it runs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use almadia_host::pem;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, RootCertStore, crypto::ring};

use super::access::{Access, Names, OPERATORS, Rule, Tokens};
use super::config::ServerConfig;
use super::own_token;
use crate::error::Error;
use crate::files::{
    failure, read_any_tokens, read_authorities, read_certificates, read_key, read_text, token_lines,
};

const PERIOD: Duration = Duration::from_secs(1);
/// A warning that still applies is repeated after this number of periods.
const REMINDER: u32 = 3600;

#[derive(Clone)]
struct Tls {
    chain: Vec<CertificateDer<'static>>,
    client_authorities: Vec<TrustAnchor<'static>>,
    acceptor: TlsAcceptor,
}

pub(super) struct Credentials {
    config: Arc<ServerConfig>,
    pub(super) access: Access,
    /// Whether operators use the token that the server creates.
    has_own_token: bool,
    tls: Arc<Mutex<Option<Tls>>>,
}

fn token_files(config: &ServerConfig) -> [Option<&PathBuf>; 3] {
    let files = [
        &config.caller_tokens,
        &config.operator_tokens,
        &config.monitor_tokens,
    ];
    files.map(Option::as_ref)
}

/// Returns the tokens that stay while their file cannot be used. A mistake in one line must not
/// undo the revocation of another. A file with none of them may be the wrong one, so all stay.
fn still_listed(tokens: &[String], text: &str) -> Vec<String> {
    let lines = Vec::from_iter(token_lines(text));
    let is_listed = |token: &&String| lines.iter().any(|it| it.contains(*token));
    match Vec::from_iter(tokens.iter().filter(is_listed).cloned()) {
        listed if listed.is_empty() => tokens.to_vec(),
        listed => listed,
    }
}

fn client_verifier(
    path: &Path,
    roots: RootCertStore,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let provider = Arc::new(ring::default_provider());
    let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
    builder.build().map_err(|it| failure(path, it))
}

/// Keeps the `current` state while the certificates stay the same, because it has the sessions of
/// the clients.
fn read_tls(config: &ServerConfig, current: Option<Tls>) -> Result<Option<Tls>, Error> {
    let (certificate, key) = match (&config.tls_certificate, &config.tls_key) {
        (Some(certificate), Some(key)) => (certificate, key),
        (None, None) if config.tls_client_ca.is_none() => return Ok(None),
        (None, _) | (_, None) => {
            return Err(Error::invalid("set both `tls_certificate` and `tls_key`"));
        }
    };
    let chain = read_certificates(certificate)?;
    let is_valid = |chain: &[CertificateDer<'_>]| pem::is_valid_at(&chain[0], SystemTime::now());
    if current
        .as_ref()
        .is_some_and(|it| it.chain != chain && is_valid(&it.chain) && !is_valid(&chain))
    {
        return Err(failure(certificate, "it has expired, or is not valid yet"));
    }
    // A wrong key would otherwise show only at the next start.
    let secret = read_key(key)?;
    let (mut client_authorities, mut verifier) =
        (Vec::new(), WebPkiClientVerifier::no_client_auth());
    if let Some(path) = &config.tls_client_ca {
        let authorities = read_authorities(path)?;
        client_authorities.clone_from(&authorities.roots);
        verifier = client_verifier(path, authorities)?;
    }
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions();
    let tls = builder.and_then(|it| {
        it.with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), secret)
    });
    let unusable = |it| {
        failure(
            key,
            format!("{it}. Check that this is the key of the first certificate"),
        )
    };
    let acceptor = Arc::new(tls.map_err(unusable)?).into();
    Ok(current
        .filter(|it| it.chain == chain && it.client_authorities == client_authorities)
        .or(Some(Tls {
            chain,
            client_authorities,
            acceptor,
        })))
}

/// Records the earliest expiry in the chain, and returns a warning if a certificate is due. The
/// time that is left does not show this, because a certificate may live for only a day.
fn check_expiry(chain: &[CertificateDer<'_>], now: SystemTime) -> Option<String> {
    let first = chain.iter().filter_map(pem::expiry).min()?;
    let seconds = first.duration_since(UNIX_EPOCH).unwrap_or_default();
    metrics::gauge!("almadia_http_certificate_expiry_seconds").set(seconds.as_secs_f64());
    let needs_renewal = chain.iter().any(|it| pem::needs_renewal(it, now));
    metrics::gauge!("almadia_http_certificate_needs_renewal").set(u8::from(needs_renewal));
    let verb = if first < now {
        "has expired"
    } else {
        "expires"
    };
    let time = humantime::format_rfc3339_seconds(first);
    needs_renewal.then(|| {
        format!("a certificate in `tls_certificate` of the HTTP server {verb} at {time}. Replace its files; this needs no restart")
    })
}

impl Credentials {
    /// `has_tenants` says whether a function of the user checks further tokens, and `has_operators`
    /// whether the server has routes for operators.
    pub(super) fn read(
        config: &ServerConfig,
        address: SocketAddr,
        has_tenants: bool,
        has_operators: bool,
    ) -> Result<Self, Error> {
        let [callers, operators, monitors] =
            token_files(config).map(|it| it.map_or(Ok(Vec::new()), |it| read_any_tokens(it)));
        let (mut tokens, tls) = ([callers?, operators?, monitors?], read_tls(config, None)?);
        let is_local = address.ip().is_loopback();
        let is_guarded = !is_local && !config.insecure;
        // A file whose tokens were all revoked admits no request, as it did before the restart.
        let has_tokens =
            token_files(config).iter().any(Option::is_some) || has_tenants && is_guarded;
        if is_guarded && !(tls.is_some() && (has_tokens || config.tls_client_ca.is_some())) {
            return Err(Error::invalid(format!(
                "other machines can reach {address}. Set `tls_certificate`, `tls_key`, `caller_tokens` and `operator_tokens`, \
                 or set `insecure` if you trust the network"
            )));
        }
        let has_own_token = has_operators && config.operator_tokens.is_none();
        if has_own_token {
            // Callers do not depend on this file, and `renew` keeps trying it.
            match own_token::read(config.own_token_file.as_deref()) {
                Ok(own) => tokens[OPERATORS] = own,
                Err(error) => tracing::warn!("operators have no access: {error}"),
            }
        }
        let access = match has_tokens {
            true if config.open_probes => Access::of(Rule::Tokens).open_probes(),
            true => Access::of(Rule::Tokens),
            false if is_local => Access::local(),
            false => Access::open(),
        };
        access.replace_tokens(tokens)?;
        Ok(Self {
            config: Arc::new(config.clone()),
            access,
            has_own_token,
            tls: Arc::new(Mutex::new(tls)),
        })
    }

    pub(super) fn tls(&self) -> Option<TlsAcceptor> {
        self.tls.lock().as_ref().map(|it| it.acceptor.clone())
    }

    /// Returns the host in `listen`, and the names in the current certificate.
    pub(super) fn names(&self) -> Names {
        let (config, tls) = (Arc::clone(&self.config), Arc::clone(&self.tls));
        Arc::new(move |host| {
            let is_in = |tls: &Tls| {
                let certificate = ParsedCertificate::try_from(&tls.chain[0]).ok()?;
                verify_server_name(&certificate, &ServerName::try_from(host).ok()?).ok()
            };
            let listen = config.listen.trim().rsplit_once(':');
            listen.is_some_and(|it| it.0.eq_ignore_ascii_case(host))
                || tls.lock().as_ref().and_then(is_in).is_some()
        })
    }

    /// Uses each change of the files, and logs what an operator has to correct. Never returns.
    pub(super) async fn renew(&self) {
        let (mut last, mut warned) = (Tokens::default(), Vec::new());
        for round in 0.. {
            let warnings = self.reload(&mut last).await;
            let is_due = |it: &&String| round % REMINDER == 0 || !warned.contains(*it);
            for warning in warnings.iter().filter(is_due) {
                tracing::warn!("{warning}");
            }
            warned = warnings;
            sleep(PERIOD).await;
        }
    }

    /// If two roles share a token, adds no token, but still revokes those that are gone.
    fn use_tokens(&self, new: Tokens) -> Result<(), Error> {
        let mut kept = self.access.current_tokens().clone();
        for (kept, new) in kept.iter_mut().zip(&new) {
            *kept = still_listed(kept, &new.join("\n"));
        }
        match self.access.replace_tokens(new) {
            Ok(true) => tracing::info!("the HTTP server uses the changed tokens"),
            Ok(false) => {}
            Err(error) => return self.access.replace_tokens(kept).and(Err(error)),
        }
        Ok(())
    }

    /// Returns the warnings. `last` contains the tokens of the last reading.
    async fn reload(&self, last: &mut Tokens) -> Vec<String> {
        let (config, current) = (Arc::clone(&self.config), self.tls.lock().clone());
        let has_own_token = self.has_own_token;
        let read = move || {
            let mut tokens = token_files(&config).map(|it| it.map(|it| read_any_tokens(it)));
            if has_own_token {
                tokens[OPERATORS] = Some(own_token::read(config.own_token_file.as_deref()));
            }
            let texts = token_files(&config).map(|it| read_text(it?).ok());
            (tokens, texts, read_tls(&config, current))
        };
        let Ok((files, texts, tls)) = spawn_blocking(read).await else {
            return Vec::new();
        };
        let (mut tokens, mut errors) = (self.access.current_tokens().clone(), Vec::new());
        for (at, (file, text)) in files.into_iter().zip(texts).enumerate() {
            let Some(file) = file else { continue };
            let new = file.unwrap_or_else(|error| {
                errors.push(error);
                still_listed(&tokens[at], &text.unwrap_or_default())
            });
            // An editor may be writing the file, so a change counts only when it is read for the
            // second time.
            match new == last[at] {
                true => tokens[at] = new,
                false => last[at] = new,
            }
        }
        let empty = token_files(&self.config)
            .into_iter()
            .zip(&tokens)
            .filter_map(|(file, own)| file.filter(|_| own.is_empty()));
        let empty = Vec::from_iter(empty.map(|it| {
            failure(
                it,
                "it contains no token, so its role has no access. Write one into each line",
            )
            .to_string()
        }));
        errors.extend(self.use_tokens(tokens).err());
        let mut own = self.tls.lock();
        match tls {
            Ok(new) if new.as_ref().map(|it| &it.chain) != own.as_ref().map(|it| &it.chain) => {
                tracing::info!("new connections to the HTTP server use the changed certificate");
                *own = new;
            }
            Ok(new) => *own = new,
            Err(error) => errors.push(error),
        }
        let kept = |it| format!("the HTTP server keeps its earlier credentials: {it}");
        let expiry = (own.as_ref()).and_then(|it| check_expiry(&it.chain, SystemTime::now()));
        errors
            .into_iter()
            .map(kept)
            .chain(expiry)
            .chain(empty)
            .collect()
    }
}
