//! Plants probes and mutants in the text of one file. Every line keeps its number.
//!
//! Tests, constants, seeded bugs and reports to the simulator get none. Of the macros, only the blocks of `select!` are
//! entered.

use std::ops::{Range, RangeInclusive};

use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, Signature, Stmt, UnOp};

const PROBE: &str = "::quorate_runtime::probe";

/// What a probe does if it is switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Nothing: it only records that a statement ran.
    Statement,
    LeftOut,
    NeverTrue,
    AlwaysTrue,
    Negated,
    OffByOne,
}

impl Kind {
    pub fn words(self) -> &'static str {
        match self {
            Self::Statement => "run",
            Self::LeftOut => "left out",
            Self::NeverTrue => "never true",
            Self::AlwaysTrue => "always true",
            Self::Negated => "negated",
            Self::OffByOne => "off by one",
        }
    }
}

/// A probe. Its number is its place in the list of all probes.
#[derive(Clone, Debug)]
pub struct Probe {
    pub file: String,
    pub line: usize,
    pub kind: Kind,
    /// The statement or condition, in one line.
    pub code: String,
    /// False if the compiler has refused it. It keeps its number, so that other files stay as they are.
    pub is_planted: bool,
}

/// A file with its probes.
pub struct Planted {
    pub text: String,
    /// The names and lines of its functions.
    pub functions: Vec<(String, RangeInclusive<usize>)>,
    /// The modules that it declares, and that have files of their own.
    pub modules: Vec<String>,
}

/// Plants probes in `source`, and appends them to `probes`. `refusals` tells how often the compiler has refused a
/// function: after once no statement of it is left out, and after twice it stays as it is.
pub fn plant(
    file: &str,
    source: &str,
    probes: &mut Vec<Probe>,
    refusals: &dyn Fn(&str) -> usize,
) -> syn::Result<Planted> {
    let planted = Planted { text: String::new(), functions: Vec::new(), modules: Vec::new() };
    let mut planter = Planter { file, source, probes, refusals, refused: 0, edits: Vec::new(), planted };
    planter.visit_file(&syn::parse_file(source)?);
    let Planter { mut edits, mut planted, .. } = planter;
    // The sort is stable, so edits at one place stay nested as they were made.
    edits.sort_by_key(|(range, _)| range.start);
    let mut copied = 0;
    for (range, text) in edits {
        planted.text.extend([&source[copied..range.start], &text]);
        copied = range.end;
    }
    planted.text += &source[copied..];
    Ok(planted)
}

struct Planter<'a> {
    file: &'a str,
    source: &'a str,
    probes: &'a mut Vec<Probe>,
    refusals: &'a dyn Fn(&str) -> usize,
    /// The refusals of the present function.
    refused: usize,
    edits: Vec<(Range<usize>, String)>,
    planted: Planted,
}

impl Planter<'_> {
    /// Adds a probe, and returns its number.
    fn probe(&mut self, kind: Kind, span: Span) -> usize {
        let code = self.source[span.byte_range()].split_whitespace().collect::<Vec<_>>().join(" ");
        let (file, line, is_planted) = (self.file.to_owned(), span.start().line, self.refused < 2);
        self.probes.push(Probe { file, line, kind, code, is_planted });
        self.probes.len() - 1
    }

    fn edit(&mut self, range: Range<usize>, text: String) {
        if self.refused < 2 {
            self.edits.push((range, text));
        }
    }

    fn wrap(&mut self, span: Span, before: String, inside: impl FnOnce(&mut Self), after: &str) {
        let Range { start, end } = span.byte_range();
        self.edit(start..start, before);
        inside(self);
        self.edit(end..end, after.to_owned());
    }

    fn function(&mut self, attributes: &[Attribute], signature: &Signature, body: &Block) {
        if signature.constness.is_some() || is_for_tests(attributes) {
            return;
        }
        let name = signature.ident.to_string();
        let outer = std::mem::replace(&mut self.refused, (self.refusals)(&name));
        self.visit_block(body);
        self.refused = outer;
        let lines = signature.ident.span().start().line..=body.brace_token.span.close().end().line;
        self.planted.functions.push((name, lines));
    }

    /// Plants mutants in each part of a condition.
    fn condition(&mut self, condition: &Expr) {
        match condition {
            Expr::Paren(inner) => self.condition(&inner.expr),
            Expr::Binary(both) if matches!(both.op, BinOp::And(_) | BinOp::Or(_)) => {
                if !needs_a_bug(condition) {
                    self.condition(&both.left);
                    self.condition(&both.right);
                }
            }
            Expr::Let(pattern) => {
                let mutant = self.probe(Kind::NeverTrue, condition.span());
                let after = format!(" && !{PROBE}::errs({mutant})");
                self.wrap(condition.span(), String::new(), |planter| planter.visit_expr(&pattern.expr), &after);
            }
            Expr::Unary(not) if matches!(not.op, UnOp::Not(_)) && is_switch(&not.expr) => {}
            _ if is_switch(condition) => {}
            _ => {
                let span = condition.span();
                let [first, ..] = [Kind::NeverTrue, Kind::AlwaysTrue, Kind::Negated].map(|kind| self.probe(kind, span));
                self.wrap(span, format!("{PROBE}::condition({first}, "), |planter| planter.comparison(condition), ")");
            }
        }
    }

    /// Plants a mutant that is off by one, if `expression` compares by order.
    fn comparison(&mut self, expression: &Expr) {
        let Expr::Binary(both) = expression else { return visit::visit_expr(self, expression) };
        let (function, or_equal) = match both.op {
            BinOp::Lt(_) => ("less", false),
            BinOp::Le(_) => ("less", true),
            BinOp::Gt(_) => ("greater", false),
            BinOp::Ge(_) => ("greater", true),
            _ => return visit::visit_expr(self, expression),
        };
        let mutant = self.probe(Kind::OffByOne, expression.span());
        let operands = |planter: &mut Self| {
            planter.visit_expr(&both.left);
            planter.edit(both.op.span().byte_range(), "), &(".to_owned());
            planter.visit_expr(&both.right);
        };
        self.wrap(expression.span(), format!("{PROBE}::{function}({mutant}, {or_equal}, &("), operands, "))");
    }

    /// Gives the body of an arm or a closure a probe of its own.
    fn body(&mut self, body: &Expr) {
        if matches!(body, Expr::Block(_)) {
            return self.visit_expr(body);
        }
        let probe = self.probe(Kind::Statement, body.span());
        self.wrap(body.span(), format!("{{ {PROBE}::reach({probe}); "), |planter| planter.visit_expr(body), " }");
    }
}

impl Visit<'_> for Planter<'_> {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Fn(function) => self.function(&function.attrs, &function.sig, &function.block),
            syn::Item::Mod(module) if is_for_tests(&module.attrs) => {}
            syn::Item::Mod(module) if module.content.is_none() => self.planted.modules.push(module.ident.to_string()),
            syn::Item::Impl(block) if is_for_tests(&block.attrs) => {}
            syn::Item::Mod(_) | syn::Item::Impl(_) | syn::Item::Trait(_) => visit::visit_item(self, item),
            _ => {}
        }
    }

    fn visit_impl_item(&mut self, item: &syn::ImplItem) {
        if let syn::ImplItem::Fn(function) = item {
            self.function(&function.attrs, &function.sig, &function.block);
        }
    }

    fn visit_trait_item(&mut self, item: &syn::TraitItem) {
        if let syn::TraitItem::Fn(syn::TraitItemFn { attrs, sig, default: Some(body), .. }) = item {
            self.function(attrs, sig, body);
        }
    }

    fn visit_stmt(&mut self, statement: &Stmt) {
        let span = statement.span();
        if matches!(statement, Stmt::Item(_)) {
            return visit::visit_stmt(self, statement);
        } else if self.source[span.byte_range()].starts_with("witness::") {
            return;
        }
        let has_effect = matches!(statement, Stmt::Expr(expression, Some(_)) if can_be_left_out(expression));
        let probe = self.probe(if has_effect && self.refused == 0 { Kind::LeftOut } else { Kind::Statement }, span);
        let (before, after) = match self.probes[probe].kind {
            Kind::LeftOut => (format!("if !{PROBE}::errs({probe}) {{ "), " }"),
            _ => (format!("{PROBE}::reach({probe}); "), ""),
        };
        self.wrap(span, before, |planter| visit::visit_stmt(planter, statement), after);
    }

    fn visit_expr(&mut self, expression: &Expr) {
        match expression {
            Expr::If(choice) => {
                self.condition(&choice.cond);
                if !needs_a_bug(&choice.cond) {
                    self.visit_block(&choice.then_branch);
                }
                choice.else_branch.iter().for_each(|(_, otherwise)| self.visit_expr(otherwise));
            }
            Expr::While(repetition) => {
                self.condition(&repetition.cond);
                self.visit_block(&repetition.body);
            }
            Expr::Binary(both) if is_boolean(&both.op) => self.condition(expression),
            Expr::Closure(closure) => self.body(&closure.body),
            Expr::Repeat(array) => self.visit_expr(&array.expr),
            Expr::Const(_) => {}
            _ => visit::visit_expr(self, expression),
        }
    }

    fn visit_arm(&mut self, arm: &syn::Arm) {
        match &arm.guard {
            Some((_, guard)) if needs_a_bug(guard) => return,
            Some((_, guard)) => self.condition(guard),
            None => {}
        }
        self.body(&arm.body);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        if !is_named(&call.path, "select") {
            return;
        }
        let mut follows_arrow = false;
        for token in call.tokens.clone() {
            let is_block = matches!(&token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace);
            if follows_arrow && is_block {
                syn::parse2(TokenStream::from(token.clone())).iter().for_each(|block| self.visit_block(block));
            }
            follows_arrow = matches!(&token, TokenTree::Punct(sign) if sign.as_char() == '>');
        }
    }

    // Expressions in types and patterns are constants.
    fn visit_type(&mut self, _: &syn::Type) {}
    fn visit_generic_argument(&mut self, _: &syn::GenericArgument) {}
    fn visit_pat(&mut self, _: &syn::Pat) {}
}

fn is_named(path: &syn::Path, name: &str) -> bool {
    path.segments.last().is_some_and(|last| last.ident == name)
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let conditions = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    conditions.filter(|list| is_named(&list.path, "cfg")).any(|list| list.tokens.to_string().contains("test"))
}

fn is_boolean(operator: &BinOp) -> bool {
    use BinOp::{And, Eq, Ge, Gt, Le, Lt, Ne, Or};
    matches!(operator, And(_) | Or(_) | Eq(_) | Ne(_) | Lt(_) | Le(_) | Gt(_) | Ge(_))
}

/// True for a condition that the build or the simulator decides, and not the product.
fn is_switch(condition: &Expr) -> bool {
    matches!(condition, Expr::Macro(call) if ["bug", "cfg", "enabled"].iter().any(|name| is_named(&call.mac.path, name)))
}

/// True if the condition holds only with a seeded bug.
fn needs_a_bug(condition: &Expr) -> bool {
    match condition {
        Expr::Macro(call) => is_named(&call.mac.path, "bug"),
        Expr::Binary(both) if matches!(both.op, BinOp::And(_)) => needs_a_bug(&both.left) || needs_a_bug(&both.right),
        _ => false,
    }
}

/// True for calls and assignments. A `drop` must stay: the compiler relies on it to let a task change its thread.
fn can_be_left_out(statement: &Expr) -> bool {
    match statement {
        Expr::Try(inner) => can_be_left_out(&inner.expr),
        Expr::Await(inner) => can_be_left_out(&inner.base),
        Expr::Call(call) => !matches!(&*call.func, Expr::Path(function) if is_named(&function.path, "drop")),
        Expr::MethodCall(_) | Expr::Assign(_) | Expr::Binary(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::probe::{MUTANTS, REACHED_FILE};

    const PROGRAM: &str = r#"
macro_rules! bug { ($name:literal) => { false } }
const fn twice(n: usize) -> usize { if n > 0 { 2 * n } else { 0 } }
fn judge() {
    let mut kept = Vec::new();
    for n in [1, twice(1), 3] {
        if n < 2 || bug!("é") { kept.push(n); }
        if bug!("b") && n == 1 { kept.clear(); }
    }
    if let Some(9) = kept.last() { kept.pop(); }
    print!("{kept:?}");
}
#[cfg(test)]
mod tests;
mod other;
"#;

    #[test]
    fn each_mutant_makes_its_own_mistake_and_none_is_made_without_one() {
        let mut probes = Vec::new();
        let planted = plant("lib.rs", PROGRAM, &mut probes, &|_| 0).unwrap();
        assert_eq!(planted.text.lines().count(), PROGRAM.lines().count());
        assert_eq!((planted.modules, planted.functions), (vec!["other".into()], vec![("judge".into(), 4..=12)]));
        let dir = tempfile::tempdir().unwrap();
        let main = "extern crate self as quorate_runtime; mod probe; fn main() { let _on = probe::start(); judge() }";
        for (name, text) in
            [("main.rs", &*(planted.text + main)), ("probe.rs", include_str!("probe.rs")), ("other.rs", "")]
        {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let built = Command::new("rustc").args(["--edition=2024", "main.rs"]).current_dir(&dir).output().unwrap();
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        let run = |mutants: String| {
            let (mut program, file) = (Command::new(dir.path().join("main")), dir.path().join("reached"));
            let printed = program.env(MUTANTS, mutants).env(REACHED_FILE, &file).output().unwrap().stdout;
            (String::from_utf8(printed).unwrap(), std::fs::read_to_string(file).unwrap())
        };
        let (right, reached) = run(String::new());
        assert_eq!(right, "[1]");
        let mutants = probes.iter().enumerate().filter(|(_, probe)| probe.kind != Kind::Statement);
        let outcomes = mutants.map(|(number, Probe { line, kind, code, .. })| {
            let is_reached = reached.lines().any(|reached| reached == number.to_string());
            format!("{line}: {code} {}: {} {is_reached}", kind.words(), run(number.to_string()).0)
        });
        let expected = [
            "7: n < 2 never true: [] true",
            "7: n < 2 always true: [1, 2, 3] true",
            "7: n < 2 negated: [2, 3] true",
            "7: n < 2 off by one: [1, 2] true",
            "7: kept.push(n); left out: [] true",
            "10: let Some(9) = kept.last() never true: [1] false",
            "10: kept.pop(); left out: [1] false",
        ];
        assert_eq!(outcomes.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_refused_function_gets_fewer_mutants_and_its_probes_keep_their_numbers() {
        let [all, fewer, none] = [0, 1, 2].map(|refusals| {
            let mut probes = Vec::new();
            (plant("lib.rs", PROGRAM, &mut probes, &|_| refusals).unwrap().text, probes)
        });
        assert_eq!([fewer.1.len(), none.1.len()], [all.1.len(); 2]);
        assert!(fewer.0.contains("less(") && fewer.1.iter().all(|probe| probe.kind != Kind::LeftOut));
        assert!(none.0 == PROGRAM && none.1.iter().all(|probe| !probe.is_planted));
    }
}
