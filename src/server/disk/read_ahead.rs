//! Speeds up a node's startup by reading the next part of a file on one thread while another thread
//! processes the previous part.

use std::sync::mpsc::sync_channel;

/// The number of parts that can be buffered between the threads. Each part is about 1 MiB.
const PARTS_AHEAD: usize = 2;

/// Calls `take` with each part that `read` returns, until `read` returns `None` or either function
/// fails. If `is_large` is set, `read` runs concurrently on another thread.
///
/// # Errors
/// Returns the error for the earliest part on which either function fails.
pub fn read_ahead<T: Send, E: Send>(
    is_large: bool,
    mut read: impl FnMut() -> Result<Option<T>, E> + Send,
    mut take: impl FnMut(T) -> Result<(), E>,
) -> Result<(), E> {
    // False if the file is small or no thread could be started. The loop below then does the work.
    let is_done = is_large
        && std::thread::scope(|scope| {
            let (sender, parts) = sync_channel(PARTS_AHEAD);
            let read = &mut read;
            let reads = move || {
                while let Some(part) = read().transpose() {
                    let is_last = part.is_err();
                    if sender.send(part).is_err() || is_last {
                        return;
                    }
                }
            };
            let thread = std::thread::Builder::new().name("read-ahead".into());
            let has_thread = thread.spawn_scoped(scope, reads).is_ok();
            parts.into_iter().try_for_each(|part| take(part?))?;
            Ok(has_thread)
        })?;
    while !is_done && let Some(part) = read()? {
        take(part)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_come_in_order_until_the_first_error_with_a_thread_or_without() {
        let cases = [(99, 99, 20, Ok(())), (5, 99, 5, Err("read")), (8, 7, 7, Err("take"))];
        for (unreadable, refused, count, result) in cases {
            for is_large in [false, true] {
                let mut numbers = 0..20;
                let mut taken = Vec::new();
                let read = || match numbers.next() {
                    Some(number) if number == unreadable => Err("read"),
                    number => Ok(number),
                };
                let take = |n| (n != refused).then(|| taken.push(n)).ok_or("take");
                assert_eq!(read_ahead(is_large, read, take), result);
                assert_eq!(taken, Vec::from_iter(0..count));
            }
        }
    }
}
