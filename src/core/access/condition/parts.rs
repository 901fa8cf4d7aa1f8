//! Checks each part of a new condition alone. An evaluation of the whole skips what follows a decided `&&`, `||` or
//! `?`, and CEL takes values of different types for unequal without an error.

use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cel::common::ast::{CallExpr, Expr, operators};
use cel::{Context, ExecutionError, IdedExpr, Value};

use super::Error;

const EQUALITIES: [&str; 3] = [operators::EQUALS, operators::NOT_EQUALS, operators::IN];
const ORDERS: [&str; 4] = [operators::LESS, operators::LESS_EQUALS, operators::GREATER, operators::GREATER_EQUALS];

/// `example` has values of the variables' types.
pub(super) fn check(expression: &IdedExpr, example: &Context<'_, '_>) -> Result<(), Error> {
    match &expression.expr {
        Expr::Call(call) => {
            let mut parts = call.target.iter().map(AsRef::as_ref).chain(&call.args);
            parts.try_for_each(|part| check(part, example))?;
            check_comparison(call, example)?;
            check_branches(call, example)
        }
        Expr::List(list) => list.elements.iter().try_for_each(|part| check(part, example)),
        _ => Ok(()),
    }
}

/// Returns `None` for an error that other values of the variables may not have.
fn evaluated(part: &IdedExpr, example: &Context<'_, '_>) -> Result<Option<Value>, Error> {
    use ExecutionError::{DivisionByZero, FunctionError, IndexOutOfBounds, NoSuchKey, Overflow, RemainderByZero};
    match catch_unwind(AssertUnwindSafe(|| Value::resolve(part, example))) {
        Ok(Ok(value)) => Ok(Some(value)),
        Ok(Err(NoSuchKey(_) | IndexOutOfBounds(_) | FunctionError { .. })) => Ok(None),
        Ok(Err(DivisionByZero(_) | RemainderByZero(_) | Overflow(..))) => Ok(None),
        Ok(Err(error)) => Err(Error::NotBool(error.to_string())),
        Err(_) => Err(Error::NotBool("the evaluation failed".into())),
    }
}

fn check_branches(call: &CallExpr, example: &Context<'_, '_>) -> Result<(), Error> {
    let switches = match call.func_name.as_str() {
        operators::LOGICAL_AND | operators::LOGICAL_OR => call.args.len(),
        operators::CONDITIONAL => 1,
        _ => return Ok(()),
    };
    for (position, part) in call.args.iter().enumerate() {
        match evaluated(part, example)? {
            Some(value) if position < switches && !matches!(value, Value::Bool(_)) => {
                return Err(Error::NotBool(format!("{value:?}")));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Rejects the comparison of a variable with a constant that does not have the variable's form.
fn check_comparison(call: &CallExpr, example: &Context<'_, '_>) -> Result<(), Error> {
    let (operator, [left, right]) = (call.func_name.as_str(), call.args.as_slice()) else { return Ok(()) };
    let is_equality = EQUALITIES.contains(&operator);
    if !is_equality && !ORDERS.contains(&operator) {
        return Ok(());
    }
    let (name, other) = match (&left.expr, &right.expr) {
        (Expr::Ident(name), _) => (name.as_str(), right),
        (_, Expr::Ident(name)) if operator != operators::IN => (name.as_str(), left),
        _ => return Ok(()),
    };
    let constants = match &other.expr {
        Expr::List(list) if operator == operators::IN => list.elements.as_slice(),
        _ => std::slice::from_ref(other),
    };
    for constant in constants.iter().filter(|one| matches!(one.expr, Expr::Literal(_))) {
        if let Some(form) = evaluated(constant, example)?.and_then(|value| lacking_form(name, &value, is_equality)) {
            return Err(Error::Mismatch(format!("{name} is {form}, but is compared with something else")));
        }
    }
    Ok(())
}

/// Returns the form of the variable's values, if the constant does not have it.
fn lacking_form(variable: &str, constant: &Value, is_equality: bool) -> Option<&'static str> {
    let text = if let Value::String(text) = constant { Some(text.as_str()) } else { None };
    let (fits, form) = match variable {
        "weekday" => {
            let is_day = |day: &i64| !is_equality || (1..=7).contains(day);
            let fits = matches!(constant, Value::UInt(_) | Value::Float(_))
                || matches!(constant, Value::Int(day) if is_day(day));
            (fits, "a number from 1 (Monday) to 7")
        }
        "time" => (text.is_some_and(|text| is_time(text, is_equality)), "a text such as '08:00' or '17:30'"),
        "address" => {
            let fits = text.is_some_and(|text| !is_equality || text.parse::<IpAddr>().is_ok());
            (fits, "one IP address as a text (for a network, use startsWith)")
        }
        _ => (text.is_some(), "a text"),
    };
    (!fits).then_some(form)
}

/// Times are ordered as texts, so an hour without its minutes is a bound too.
fn is_time(text: &str, is_equality: bool) -> bool {
    let is_pair = |part: &str| part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_digit());
    text.split(':').all(is_pair) && (!is_equality || text.len() == "HH:MM".len())
}
