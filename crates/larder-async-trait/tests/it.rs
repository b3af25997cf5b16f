// SPDX-License-Identifier: Apache-2.0
//! A boxed method behaves like an `async fn`.

use std::{fmt::Display, num::ParseIntError, sync::Arc};

use futures::FutureExt;
use larder_async_trait::async_trait;

#[async_trait]
trait Example: Send + Sync {
    async fn ignore(&self, _: Arc<()>, _named: Arc<()>) {}

    async fn append(&self, to: &mut String, with: &(dyn Fn(&str) -> usize + Sync));

    async fn parse(self: Arc<Self>, text: String) -> Result<Box<dyn Display>, ParseIntError>;
}

#[async_trait]
impl Example for () {
    async fn append(&self, to: &mut String, with: &(dyn Fn(&str) -> usize + Sync)) {
        *to += &with(&to.repeat(2)).to_string();
    }

    async fn parse(self: Arc<Self>, mut text: String) -> Result<Box<dyn Display>, ParseIntError> {
        text.push('0');
        Ok(Box::new(text.parse::<u8>()?))
    }
}

#[test]
fn unused_arguments_live_as_long_as_the_future() {
    let guard = Arc::new(());
    let future = ().ignore(Arc::clone(&guard), Arc::clone(&guard));
    assert_eq!(Arc::strong_count(&guard), 3);
    future.now_or_never().unwrap();
    assert_eq!(Arc::strong_count(&guard), 1);
}

#[test]
fn methods_are_lazy_and_dyn_compatible() {
    let example: Arc<dyn Example> = Arc::new(());
    let mut text = String::from("ab");
    drop(example.append(&mut text, &str::len));
    example.append(&mut text, &str::len).now_or_never().unwrap();
    assert_eq!(text, "ab4");
    let parse = |text: &str| Arc::clone(&example).parse(text.into()).now_or_never().unwrap();
    assert_eq!(parse("4").unwrap().to_string(), "40");
    assert!(parse("40").is_err());
}
