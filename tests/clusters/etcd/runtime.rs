//! Runs asynchronous test code, with timeouts that make a stuck test fail instead of hang.

use support::WAIT_TIMEOUT;

/// Runs `test` on a new Tokio runtime. Tasks that it has spawned are cancelled when it returns.
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().unwrap().block_on(Box::pin(test))
}

/// Awaits `future`, and panics after [`WAIT_TIMEOUT`].
pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("the operation finishes in time")
}

/// Polls `is_true` until it returns true. After [`WAIT_TIMEOUT`], panics with `condition` as the
/// message.
pub async fn wait_until(condition: &str, is_true: impl AsyncFn() -> bool) {
    let polling = async {
        while !is_true().await {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, polling).await.expect(condition);
}
