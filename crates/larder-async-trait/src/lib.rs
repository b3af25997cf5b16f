// SPDX-License-Identifier: Apache-2.0
//! Turns the `async fn`s of a trait or an `impl` into methods that return a boxed future.
//!
//! The crate `async-trait` does the same with a lifetime for each reference, and `where` clauses
//! between them. The clauses keep rustc from caching its proofs of `Send` (rust-lang/rust#87012),
//! so rustc proves the whole client or worker again for each method. Here all references share one
//! lifetime.
//!
//! Implementations of another crate's trait must use the macro that its declaration uses.

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::{
    Block, FnArg, ImplItemFn, Item, Lifetime, ParenthesizedGenericArguments, Pat, Receiver,
    ReceiverKind, ReturnType, Signature, TraitItemFn, TypeReference, parse_macro_input,
    parse_quote,
    visit_mut::{self, VisitMut},
};

/// Boxes the futures of all async methods. They are `Send`.
#[proc_macro_attribute]
pub fn async_trait(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    Methods.visit_item_mut(&mut item);
    item.into_token_stream().into()
}

/// Rewrites each method of an item, but not the items inside a method.
struct Methods;

impl VisitMut for Methods {
    fn visit_trait_item_fn_mut(&mut self, method: &mut TraitItemFn) {
        box_future(&mut method.sig, method.default.as_mut());
    }

    fn visit_impl_item_fn_mut(&mut self, method: &mut ImplItemFn) {
        box_future(&mut method.sig, Some(&mut method.block));
    }
}

fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let mut elided = ElidedLifetimes(None);
    elided.visit_signature_mut(signature);
    if let Some(lifetime) = &elided.0 {
        signature.generics.params.insert(0, parse_quote!(#lifetime));
    }
    let lifetime = elided.0.unwrap_or_else(|| parse_quote!('static));
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output = parse_quote! {
        -> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + #lifetime>>
    };
    let Some(body) = body else { return };

    // As with an `async fn`, the future owns every argument, even one that it never uses.
    let arguments = signature.inputs.iter_mut().enumerate().filter_map(|(index, argument)| {
        let FnArg::Typed(argument) = argument else { return None };
        let name = format_ident!("__argument_{index}");
        let pattern: Pat = std::mem::replace(&mut argument.pat, parse_quote!(#name));
        Some(quote!(let #name = #name; let #pattern = #name;))
    });
    // The unreachable `return` gives a type to `?` and to the body's own `return`s.
    let statements = &body.stmts;
    body.stmts = parse_quote! {
        Box::pin(async move {
            if let Some(output) = None::<#output> {
                return output;
            }
            #(#arguments)*
            let output: #output = { #(#statements)* };
            #[allow(unreachable_code)]
            output
        })
    };
}

/// Gives all elided lifetimes of a signature one name, and holds it if there were any.
struct ElidedLifetimes(Option<Lifetime>);

impl ElidedLifetimes {
    fn name(&mut self) -> Lifetime {
        self.0.get_or_insert_with(|| parse_quote!('call)).clone()
    }
}

impl VisitMut for ElidedLifetimes {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime @ None, _) = &mut receiver.kind {
            *lifetime = Some(self.name());
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| self.name());
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.name();
        }
    }

    /// The references in `Fn(&T)` belong to each call of the closure.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut ParenthesizedGenericArguments) {
    }
}
