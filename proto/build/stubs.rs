//! Rewrite of tonic's stubs, so that all unary methods use the client and the server in `src/unary.rs`.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use quote::ToTokens as _;
use syn::{Expr, Ident, ImplItem, ImplItemFn, Item, Lit, Pat, Stmt, parse_quote};

/// Rewrites a generated file. Returns the number of methods whose client and server have both changed.
pub fn share_unary_calls(file: &Path) -> Result<usize, Box<dyn Error>> {
    let mut code = syn::parse_file(&std::fs::read_to_string(file)?)?;
    // The client of a service comes before its server, and both name a method alike.
    let mut names_by_path = BTreeMap::new();
    let mut count = 0;
    for function in methods_in_modules(&mut code) {
        if let Some(path) = path_of_unary_call(function) {
            function.block = parse_quote!({ crate::unary::call(&mut self.inner, request.into_request(), #path).await });
            names_by_path.insert(path, function.sig.ident.clone());
        } else {
            count += rewrite_dispatch(function, &names_by_path);
        }
    }
    std::fs::write(file, prettyplease::unparse(&code))?;
    Ok(count)
}

fn methods_in_modules(code: &mut syn::File) -> Vec<&mut ImplItemFn> {
    let mut methods = Vec::new();
    for item in &mut code.items {
        let Item::Mod(syn::ItemMod { content: Some((_, items)), .. }) = item else { continue };
        for item in items {
            let Item::Impl(block) = item else { continue };
            for item in &mut block.items {
                if let ImplItem::Fn(method) = item {
                    methods.push(method);
                }
            }
        }
    }
    methods
}

/// Returns the gRPC path if this is the client's function for a unary method.
fn path_of_unary_call(function: &ImplItemFn) -> Option<String> {
    let last = function.block.stmts.last()?.to_token_stream().to_string();
    if !last.starts_with("self . inner . unary") {
        return None;
    }
    let body = function.block.to_token_stream().to_string();
    body.split('"').find(|text| text.starts_with("/pando.")).map(str::to_owned)
}

/// Replaces the arms of unary methods if this is the server's `match` on the path. Returns their number.
fn rewrite_dispatch(function: &mut ImplItemFn, names_by_path: &BTreeMap<String, Ident>) -> usize {
    let [Stmt::Expr(Expr::Match(dispatch), _)] = &mut function.block.stmts[..] else { return 0 };
    let mut count = 0;
    for arm in &mut dispatch.arms {
        let Pat::Lit(syn::ExprLit { lit: Lit::Str(path), .. }) = &arm.pat else { continue };
        let Some(name) = names_by_path.get(&path.value()) else { continue };
        *arm.body = parse_quote!({
            let limits = crate::unary::Limits {
                decoded_bytes: self.max_decoding_message_size,
                encoded_bytes: self.max_encoding_message_size,
            };
            crate::unary::serve(&self.inner, |service, request| T::#name(service, request), limits, req)
        });
        count += 1;
    }
    count
}
