//! Type-checks each subexpression of a new condition. Evaluating the whole expression is not enough: `&&`, `||` and `?`
//! short-circuit, and CEL treats values of different types as unequal instead of reporting an error.

use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cel::common::ast::{CallExpr, Expr, operators};
use cel::{Context, ExecutionError, IdedExpr, Value};

use super::ConditionError;

const EQUALITY_OPERATORS: [&str; 3] = [operators::EQUALS, operators::NOT_EQUALS, operators::IN];
const ORDERING_OPERATORS: [&str; 4] =
    [operators::LESS, operators::LESS_EQUALS, operators::GREATER, operators::GREATER_EQUALS];

/// `sample` binds each variable to a value of the correct type.
pub(super) fn check(expression: &IdedExpr, sample: &Context<'_, '_>) -> Result<(), ConditionError> {
    match &expression.expr {
        Expr::Call(call) => {
            let mut operands = call.target.iter().map(AsRef::as_ref).chain(&call.args);
            operands.try_for_each(|operand| check(operand, sample))?;
            check_comparison(call, sample)?;
            check_branches(call, sample)
        }
        Expr::List(list) => list.elements.iter().try_for_each(|operand| check(operand, sample)),
        _ => Ok(()),
    }
}

/// Returns `None` if the error may be specific to the sample values, such as a division by zero.
fn evaluate(operand: &IdedExpr, sample: &Context<'_, '_>) -> Result<Option<Value>, ConditionError> {
    use ExecutionError::{DivisionByZero, FunctionError, IndexOutOfBounds, NoSuchKey, Overflow, RemainderByZero};
    match catch_unwind(AssertUnwindSafe(|| Value::resolve(operand, sample))) {
        Ok(Ok(value)) => Ok(Some(value)),
        Ok(Err(NoSuchKey(_) | IndexOutOfBounds(_) | FunctionError { .. })) => Ok(None),
        Ok(Err(DivisionByZero(_) | RemainderByZero(_) | Overflow(..))) => Ok(None),
        Ok(Err(error)) => Err(ConditionError::NotBool(error.to_string())),
        Err(_) => Err(ConditionError::NotBool("the evaluation failed".into())),
    }
}

fn check_branches(call: &CallExpr, sample: &Context<'_, '_>) -> Result<(), ConditionError> {
    let bool_operands = match call.func_name.as_str() {
        operators::LOGICAL_AND | operators::LOGICAL_OR => call.args.len(),
        operators::CONDITIONAL => 1,
        _ => return Ok(()),
    };
    for (position, operand) in call.args.iter().enumerate() {
        match evaluate(operand, sample)? {
            Some(value) if position < bool_operands && !matches!(value, Value::Bool(_)) => {
                return Err(ConditionError::NotBool(format!("{value:?}")));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Rejects comparing a variable with a constant of the wrong type or format.
fn check_comparison(call: &CallExpr, sample: &Context<'_, '_>) -> Result<(), ConditionError> {
    let [left, right] = call.args.as_slice() else { return Ok(()) };
    let operator = call.func_name.as_str();
    let is_equality = EQUALITY_OPERATORS.contains(&operator);
    if !is_equality && !ORDERING_OPERATORS.contains(&operator) {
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
    for constant in constants.iter().filter(|item| matches!(item.expr, Expr::Literal(_))) {
        if let Some(expected) = evaluate(constant, sample)?.and_then(|value| check_format(name, &value, is_equality)) {
            return Err(ConditionError::Mismatch(format!("{name} is {expected}, but is compared with something else")));
        }
    }
    Ok(())
}

/// Returns a description of the variable's format if the constant does not match it.
fn check_format(variable: &str, constant: &Value, is_equality: bool) -> Option<&'static str> {
    let text = if let Value::String(text) = constant { Some(text.as_str()) } else { None };
    let (is_valid, expected) = match variable {
        "weekday" => {
            let is_day = |day: &i64| !is_equality || (1..=7).contains(day);
            let is_valid = matches!(constant, Value::UInt(_) | Value::Float(_))
                || matches!(constant, Value::Int(day) if is_day(day));
            (is_valid, "a number from 1 (Monday) to 7")
        }
        "time" => (text.is_some_and(|text| is_time(text, is_equality)), "a text such as '08:00' or '17:30'"),
        "address" => {
            let is_valid = text.is_some_and(|text| !is_equality || text.parse::<IpAddr>().is_ok());
            (is_valid, "one IP address as a text (for a network, use startsWith)")
        }
        _ => (text.is_some(), "a text"),
    };
    (!is_valid).then_some(expected)
}

/// Times are compared as strings, so a bare hour such as `08` is a valid bound for `<` and `>`.
fn is_time(text: &str, is_equality: bool) -> bool {
    let is_two_digits = |part: &str| part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_digit());
    text.split(':').all(is_two_digits) && (!is_equality || text.len() == "HH:MM".len())
}
