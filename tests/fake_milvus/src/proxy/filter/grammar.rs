//! Parses a subset of Milvus' filter expressions, without arithmetic, field-to-field comparisons and most functions.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::collections::BTreeMap;

use serde_json::{Number, Value};

use super::templates::constants;
use super::{FieldPath, Filter, ValueCheck};
use crate::proxy::rows::TemplateValue;

/// The maximum nesting of parentheses and negations. Each level uses stack, both in parsing and in evaluation.
pub const DEPTH_MAX: usize = 100;
/// The number of characters that an error quotes on each side of its position.
const CONTEXT_CHARS: usize = 40;
/// No field can have these names.
const KEYWORDS: [&str; 8] = ["and", "or", "not", "in", "like", "exists", "true", "false"];

impl Filter {
    /// `templates` holds the values of the `{name}` placeholders. The error gives the position of the syntax error.
    pub fn parse(text: &str, templates: &BTreeMap<String, TemplateValue>) -> Result<Self, String> {
        filters::expression(text, &constants(templates)).map_err(|error| {
            let (before, _) = text.split_at_checked(error.location.offset).unwrap_or_default();
            let position = before.chars().count();
            let quoted: String =
                text.chars().skip(position.saturating_sub(CONTEXT_CHARS)).take(2 * CONTEXT_CHARS).collect();
            format!("the filter `{quoted}`: at character {} it expects {}", position + 1, error.expected)
        })
    }
}

peg::parser! {
    grammar filters(templates: &BTreeMap<&str, Value>) for str {
        pub rule expression() -> Filter
            = _ filter:or_expr(0) _ { filter }
            / _ { Filter::All(Vec::new()) }

        rule or_expr(depth: usize) -> Filter
            = parts:and_expr(depth) ++ (_ ("||" / keyword("or")) _) { combine(parts, Filter::Any) }

        rule and_expr(depth: usize) -> Filter
            = parts:(unary(depth) / comparison()) ++ (_ ("&&" / keyword("and")) _) { combine(parts, Filter::All) }

        // The operands of `not`. In Milvus it binds tighter than a comparison, so `not a == 1` is an error.
        rule unary(depth: usize) -> Filter
            = "(" _ check_depth(depth) inner:or_expr(depth + 1) _ ")" { inner }
            / not() _ check_depth(depth) inner:unary(depth + 1) { negate_if(true, inner) }
            / not() _ check_depth(depth) comparison() {? Err("parentheses around the comparison after `not`") }
            / contains()
            / path:path() _ keyword("like") _ pattern:constant() {?
                let parts = pattern.as_str().and_then(|pattern| patterns::parts(pattern).ok()).ok_or("a pattern")?;
                Ok(Filter::Test(path, ValueCheck::Like(parts)))
            }
            / path:path() _ keyword("is") _ negation:(keyword("not") _)? keyword("null") {
                negate_if(negation.is_some(), Filter::Test(path, ValueCheck::Null))
            }

        rule check_depth(depth: usize) = {? if depth < DEPTH_MAX { Ok(()) } else { Err("less nesting") } }

        rule not() = "!" / keyword("not")

        rule comparison() -> Filter
            = low:constant() _ first:less() _ path:path() _ second:less() _ high:constant() {
                Filter::All(vec![compare(path.clone(), flip(first), low), compare(path, second, high)])
            }
            / high:constant() _ first:greater() _ path:path() _ second:greater() _ low:constant() {
                Filter::All(vec![compare(path.clone(), flip(first), high), compare(path, second, low)])
            }
            / constant:constant() _ operator:operator() _ path:operand() { compare(path, flip(operator), constant) }
            / path:operand() _ operator:operator() _ constant:constant() { compare(path, operator, constant) }
            / path:path() _ negation:(not() _)? keyword("in") _ list:list() {
                negate_if(negation.is_some(), Filter::Test(path, ValueCheck::one_of(list)))
            }

        rule operator() -> &'static [Ordering] = "==" { &[Equal] } / "!=" { &[Less, Greater] } / less() / greater()
        rule less() -> &'static [Ordering] = "<=" { &[Less, Equal] } / "<" { &[Less] }
        rule greater() -> &'static [Ordering] = ">=" { &[Equal, Greater] } / ">" { &[Greater] }

        rule contains() -> Filter
            = (keyword("array_contains") / keyword("json_contains")) path:argument() item:constant() _ ")" {
                Filter::Test(path, ValueCheck::ContainsAll(vec![item]))
            }
            / (keyword("array_contains_all") / keyword("json_contains_all")) path:argument() list:list() _ ")" {
                Filter::Test(path, ValueCheck::ContainsAll(list))
            }
            / (keyword("array_contains_any") / keyword("json_contains_any")) path:argument() list:list() _ ")" {
                Filter::Test(path, ValueCheck::ContainsAny(list))
            }

        rule argument() -> FieldPath = _ "(" _ path:path() _ "," _ { path }

        rule operand() -> FieldPath
            = keyword("array_length") _ "(" _ path:path() _ ")" { FieldPath { is_length: true, ..path } }
            / path()

        rule path() -> FieldPath
            = field:field() steps:("[" step:(text() / index:$(digits()) { index.to_owned() }) "]" { step })* {
                FieldPath { field: field.to_owned(), steps, is_length: false }
            }

        rule field() -> &'input str
            = quiet! { $("$meta") / name:name() {? if is_keyword(name) { Err("") } else { Ok(name) } } }
            / expected!("a field")

        rule list() -> Vec<Value>
            = "[" _ list:(item:constant() _ ("," _ / &"]") { item })* "]" { list }
            / value:template() {? value.as_array().cloned().ok_or("a template with a list") }

        rule constant() -> Value
            = quiet! { keyword("true") { true.into() } / keyword("false") { false.into() } / number() }
            / text:text() { text.into() }
            / value:template() {? if value.is_array() { Err("a template with one value") } else { Ok(value) } }
            / expected!("a constant")

        rule template() -> Value
            = quiet! { "{" } _ name:name() _ "}" {? templates.get(name).cloned().ok_or("a value for the template") }

        rule number() -> Value
            = text:$(['-' | '+']? (fraction() exponent()? / digits() exponent())) {?
                text.parse().ok().and_then(Number::from_f64).map(Value::Number).ok_or("")
            }
            // To Milvus, a number with a leading zero is octal.
            / text:$(['-' | '+']? ("0" / digits())) {? text.parse::<i64>().map(Value::from).or(Err("")) }

        rule fraction() = digits() "." digits()? / "." digits()
        rule exponent() = ['e' | 'E'] ['-' | '+']? digits()
        rule digits() = ['0'..='9']+

        rule text() -> String
            = quote:quiet! { ['"' | '\''] } characters:quiet! { character(quote)* } closing(quote) {
                characters.into_iter().collect()
            }

        rule closing(quote: char) = quiet! { [c if c == quote] } / expected!("a closing quote")

        rule character(quote: char) -> char
            = [c if c != quote && !matches!(c, '\\' | '\n' | '\r')]
            / "\\" c:['\\' | '"' | '\''] { c }
            / "\\n" { '\n' } / "\\r" { '\r' } / "\\t" { '\t' }
            / "\\u" c:code_point(4) { c } / "\\U" c:code_point(8) { c }

        rule code_point(length: usize) -> char
            = hex:$([c if c.is_ascii_hexdigit()]*<{length}>) {?
                u32::from_str_radix(hex, 16).ok().and_then(char::from_u32).ok_or("")
            }

        rule keyword(text: &'static str)
            = quiet! { name:name() {? if name.eq_ignore_ascii_case(text) { Ok(()) } else { Err("") } } }
            / expected!(text)

        rule name() -> &'input str
            = quiet! { $(['a'..='z' | 'A'..='Z' | '_'] ['a'..='z' | 'A'..='Z' | '_' | '0'..='9']*) }

        rule _ = quiet! { [' ' | '\t' | '\r' | '\n']* }
    }
}

peg::parser! {
    grammar patterns() for str {
        pub rule parts() -> Vec<Vec<Option<char>>> = (character()*) ++ "%"

        rule character() -> Option<char> = "\\" c:[_] { Some(c) } / "_" { None } / c:[^ '%'] { Some(c) }
    }
}

fn is_keyword(name: &str) -> bool {
    KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(name))
}

fn combine(parts: Vec<Filter>, join: fn(Vec<Filter>) -> Filter) -> Filter {
    <[Filter; 1]>::try_from(parts).map_or_else(join, |[only]| only)
}

fn negate_if(negate: bool, filter: Filter) -> Filter {
    if negate { Filter::Not(Box::new(filter)) } else { filter }
}

fn compare(path: FieldPath, orderings: &'static [Ordering], constant: Value) -> Filter {
    match orderings {
        // Equality becomes an `in` list, so that a delete can take its key from the filter.
        [Equal] => Filter::Test(path, ValueCheck::In(vec![constant])),
        _ => Filter::Test(path, ValueCheck::Compared(orderings, constant)),
    }
}

/// Returns the equivalent operator for swapped operands.
fn flip(orderings: &'static [Ordering]) -> &'static [Ordering] {
    match orderings {
        [Less] => &[Greater],
        [Less, Equal] => &[Equal, Greater],
        [Greater] => &[Less],
        [Equal, Greater] => &[Less, Equal],
        same => same,
    }
}
