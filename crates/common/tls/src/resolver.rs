//! Looks up the host names of HTTP requests. Only the first request for a name waits for the name server, so
//! heartbeats and failover go on while that is down (A10).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ureq::Error;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// An older answer is still used, and replaced in the background.
const FRESH_FOR: Duration = Duration::from_secs(5);

/// By host and port, each with when it was last asked for.
type Answers = BTreeMap<String, (ResolvedSocketAddrs, Instant)>;

#[derive(Debug, Default)]
pub(crate) struct CachingResolver<R = DefaultResolver>(Arc<(R, Mutex<Answers>)>);

impl<R: Resolver> CachingResolver<R> {
    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.0.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ask(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        let addresses = self.0.0.resolve(uri, config, timeout)?;
        self.answers().insert(authority(uri).to_owned(), (addresses.clone(), Instant::now()));
        Ok(addresses)
    }
}

fn authority(uri: &Uri) -> &str {
    uri.authority().map_or("", |authority| authority.as_str())
}

impl<R: Resolver> Resolver for CachingResolver<R> {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        if let Ok(literal) = authority(uri).parse::<SocketAddr>() {
            let mut addresses = self.empty();
            addresses.push(literal);
            return Ok(addresses);
        }
        if let Some((addresses, asked)) = self.answers().get_mut(authority(uri)) {
            if asked.elapsed() >= FRESH_FOR {
                *asked = Instant::now();
                let (resolver, uri, config) =
                    (CachingResolver(Arc::clone(&self.0)), uri.clone(), config.clone());
                // After a failure, a later request tries again.
                std::thread::Builder::new()
                    .spawn(move || resolver.ask(&uri, &config, timeout).ok())
                    .ok();
            }
            return Ok(addresses.clone());
        }
        self.ask(uri, config, timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct NameServer(Mutex<Option<u8>>);

    impl Resolver for NameServer {
        fn resolve(
            &self,
            _: &Uri,
            _: &Config,
            _: NextTimeout,
        ) -> Result<ResolvedSocketAddrs, Error> {
            let mut addresses = self.empty();
            addresses
                .push(([127, 0, 0, self.0.lock().unwrap().ok_or(Error::HostNotFound)?], 1).into());
            Ok(addresses)
        }
    }

    #[test]
    fn a_name_outlasts_its_server_and_follows_a_change() {
        let resolver = CachingResolver::<NameServer>::default();
        let resolve_later = |answer| {
            *resolver.0.0.0.lock().unwrap() = answer;
            resolver.answers().values_mut().for_each(|(_, asked)| *asked -= FRESH_FOR);
            let timeout = NextTimeout {
                after: FRESH_FOR.into(),
                reason: ureq::Timeout::Resolve,
                per_read: None,
                per_write: None,
            };
            let found = resolver.resolve(
                &Uri::from_static("http://control:1/"),
                &Config::default(),
                timeout,
            );
            while Arc::strong_count(&resolver.0) > 1 {
                std::thread::yield_now();
            }
            found.map_or(String::new(), |addresses| addresses[0].ip().to_string())
        };
        let found = [None, Some(1), None, Some(2), None].map(resolve_later);
        assert_eq!(found, ["", "127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.2"]);
    }
}
