// SPDX-License-Identifier: Apache-2.0
//! Runs an operation on many files concurrently. Each failure is reported and does not stop the
//! other files.

use futures::{Stream, StreamExt};
use indicatif::{HumanBytes, ProgressBar};
use larder_core::Clock;
use larder_server::{
    exit::{CliError, CliResult, Exit},
    output::{self, BestEffortOutput, Format},
};
use serde::Serialize;

use super::display::{self, count};

/// The number of files processed concurrently.
const CONCURRENCY: usize = 8;

/// The JSON output line for one file.
#[derive(Serialize)]
struct BatchOutput<'a> {
    path: &'a str,
    length: u64,
}

/// Runs `step` for each item. `step` returns the path it changed and the number of bytes. `missing`
/// is the error message if there are no items.
pub(super) async fn run_batch<T, F>(
    format: Format,
    missing: &str,
    items: impl Stream<Item = CliResult<T>>,
    step: impl Fn(T, ProgressBar) -> F,
) -> CliResult
where
    F: Future<Output = (String, CliResult<u64>)>,
{
    let bar = display::progress_bar(format);
    let clock = Clock::system();
    let started = clock.elapsed();
    let steps = items.map(|item| {
        let step = item.map(|item| step(item, bar.clone()));
        async {
            match step {
                Ok(step) => step.await,
                // An unreadable directory or an aborted listing.
                Err(failure) => (String::new(), Err(failure)),
            }
        }
    });
    let mut steps = std::pin::pin!(steps.buffer_unordered(CONCURRENCY));
    let mut files = 0_u64;
    let mut bytes = 0;
    let mut failed = 0_u64;
    let mut first = None;
    let mut printer = BestEffortOutput::default();
    while let Some(done) = steps.next().await {
        match done {
            (path, Ok(length)) => {
                files += 1;
                bytes += length;
                if format == Format::Json {
                    printer.json(&BatchOutput { path: &path, length });
                }
            }
            // Hold back the first failure: if it is the only result, it becomes the command's
            // error.
            (path, Err(failure)) if failed == 0 => {
                (failed, first) = (1, Some((path, failure)));
            }
            (path, Err(failure)) => {
                failed += 1;
                if let Some((path, failure)) = first.take() {
                    print_failure(&bar, &path, &failure);
                }
                print_failure(&bar, &path, &failure);
            }
        }
        bar.set_message(count(files, "file"));
    }
    bar.finish_and_clear();
    if files == 0 && failed < 2 {
        let nothing = || CliError::new(Exit::NotFound, missing);
        return Err(first.map_or_else(nothing, |(_, failure)| failure));
    }
    if let Some((path, failure)) = &first {
        print_failure(&bar, path, failure);
    }
    if format == Format::Text {
        let took = display::duration(clock.elapsed().saturating_sub(started));
        output::message(&format!("{}, {} in {took}", count(files, "file"), HumanBytes(bytes)));
    }
    match failed {
        0 => printer.finish(),
        _ => Err(CliError::failed(count(failed, "file") + " failed; see above")),
    }
}

fn print_failure(bar: &ProgressBar, path: &str, failure: &CliError) {
    let colon = if path.is_empty() { "" } else { ": " };
    bar.suspend(|| output::message(&format!("larder: {path}{colon}{}", failure.message)));
}

/// Returns the destination for `name`: inside `to` if that ends with a slash, otherwise `to`
/// itself.
pub(super) fn target(to: &str, name: &str) -> String {
    if to.ends_with('/') { format!("{to}{name}") } else { to.to_owned() }
}
