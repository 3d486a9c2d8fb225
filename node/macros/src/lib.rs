//! The `#[boxed]` attribute. Other crates import it from `p2p_node_util`.

use proc_macro::TokenStream;
use quote::ToTokens;
use syn::{
    ItemFn, Receiver, ReceiverKind, ReturnType, TypeReference, parse::Nothing, parse_macro_input, parse_quote,
    visit_mut::VisitMut,
};

/// Makes an `async fn` return a boxed future. Use it for public functions that do not run once per chunk.
///
/// The compiler builds a plain `async fn`, and everything that it awaits, again in every crate that awaits it. A boxed
/// function is built once, in its own crate.
///
/// The body becomes an `async move` block, which captures only the arguments and fields that it uses. A guard that is
/// passed by value but not used is therefore dropped before the body runs. The function must have no type parameters,
/// and an argument that borrows without being a reference needs a named lifetime.
#[proc_macro_attribute]
pub fn boxed(arguments: TokenStream, item: TokenStream) -> TokenStream {
    parse_macro_input!(arguments as Nothing);
    let mut function = parse_macro_input!(item as ItemFn);
    let signature = &mut function.sig;
    if signature.asyncness.take().is_none() {
        return syn::Error::new_spanned(signature, "`#[boxed]` needs an `async fn`").into_compile_error().into();
    }

    let mut borrows = Borrows::default();
    signature.inputs.iter_mut().for_each(|input| borrows.visit_fn_arg_mut(input));
    for named in signature.generics.lifetimes_mut() {
        named.bounds.push(parse_quote!('boxed));
        borrows.found = true;
    }
    let lifetime: syn::Lifetime = if borrows.found {
        signature.generics.params.push(parse_quote!('boxed));
        parse_quote!('boxed)
    } else {
        parse_quote!('static)
    };
    let output = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => output.clone(),
    };
    signature.output = parse_quote! {
        -> ::std::pin::Pin<::std::boxed::Box<dyn ::std::future::Future<Output = #output> + Send + #lifetime>>
    };

    let body = &function.block;
    function.block.stmts = parse_quote!(::std::boxed::Box::pin(async move #body));
    function.into_token_stream().into()
}

/// Gives the future's lifetime to each outermost reference that has none.
///
/// The `async-recursion` crate gives each reference its own lifetime, with a bound like `'a: 'future`. In a function
/// with such a bound, rustc does not reuse its proofs that types are `Send` and `Sync`, so a crate with many of them
/// takes up to twice as long to check.
#[derive(Default)]
struct Borrows {
    found: bool,
}

impl VisitMut for Borrows {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert(parse_quote!('boxed));
            self.found = true;
        }
    }

    // Whatever a reference points to outlives it, so inner references need no name.
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('boxed));
        self.found = true;
    }
}
