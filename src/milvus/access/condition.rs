//! Grant conditions: CEL expressions over the user, the object, the client address and the time.
//!
//! | variable     | is                                                             |
//! |--------------|----------------------------------------------------------------|
//! | `user`       | the user's name                                                |
//! | `database`   | the database's name                                            |
//! | `collection` | the collection's name, or `*`                                  |
//! | `address`    | the client's IP address, without the port                      |
//! | `time`       | the time of day in UTC, `HH:MM`: `time >= "08:00"`             |
//! | `weekday`    | 1 (Monday) to 7 in UTC                                         |
//!
//! An expression has no loops, so its length bounds its cost. An expression that does not evaluate to true or false
//! counts as false.

mod type_check;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cel::common::ast::{EntryExpr, Expr};
use cel::parser::Parser;
use cel::{Context, Env, IdedExpr, Value};
use roost_state_machine::state::engine::limits::MAX_CONDITION_BYTES;

const VARIABLES: [&str; 6] = ["user", "database", "collection", "address", "time", "weekday"];
/// Maximum nesting of an expression. The parser and the evaluation recurse to the same depth.
const DEPTH_MAX: usize = 32;
/// The parser's recursion limit. It must admit every operator chain that `validate_ast` accepts, as stored grants may
/// contain them.
const PARSER_DEPTH_MAX: u16 = 130;
const SECONDS_PER_DAY: u64 = 86_400;
const SAMPLE_CONTEXT: ConditionContext<'static> =
    ConditionContext { user: "a", database: "b", collection: "c", address: "::1", at: UNIX_EPOCH };

/// The reason why an expression is not a valid condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConditionError {
    #[error("a condition has at most {MAX_CONDITION_BYTES} bytes")]
    TooLong,
    #[error("nested deeper than {DEPTH_MAX}")]
    TooDeep,
    #[error("{0}")]
    Syntax(String),
    #[error("unknown variable {0}; use user, database, collection, address, time or weekday")]
    UnknownVariable(String),
    #[error("loops (all, exists, map, filter) are not allowed in conditions")]
    Loop,
    #[error("{0}")]
    Mismatch(String),
    #[error("does not evaluate to true or false: {0}")]
    NotBool(String),
}

/// A compiled condition.
pub struct Condition {
    source: Box<str>,
    program: IdedExpr,
}

impl std::fmt::Debug for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Condition({})", self.source)
    }
}

/// The variable values with which a condition is evaluated.
#[derive(Clone, Debug)]
pub struct ConditionContext<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub collection: &'a str,
    pub address: &'a str,
    pub at: SystemTime,
}

impl Condition {
    /// Compiles a new condition. Unlike `compile`, this also type-checks every subexpression.
    pub fn compile_strict(source: &str) -> Result<Condition, ConditionError> {
        let condition = Condition::compile(source)?;
        type_check::check(&condition.program, &cel_context(&SAMPLE_CONTEXT))?;
        Ok(condition)
    }

    /// Compiles an expression and evaluates it once with sample values. It must keep accepting all stored conditions.
    pub fn compile(source: &str) -> Result<Condition, ConditionError> {
        if source.len() > MAX_CONDITION_BYTES {
            return Err(ConditionError::TooLong);
        }
        if nesting_depth(source) > DEPTH_MAX {
            return Err(ConditionError::TooDeep);
        }
        // The input is untrusted, and the third-party parser may panic.
        let parsed =
            catch_unwind(AssertUnwindSafe(|| Parser::default().max_recursion_depth(PARSER_DEPTH_MAX).parse(source)));
        let program = match parsed {
            Ok(Ok(program)) => program,
            Ok(Err(error)) if error.errors.iter().any(|error| error.msg.starts_with("Recursion limit")) => {
                return Err(ConditionError::TooDeep);
            }
            Ok(Err(error)) => return Err(ConditionError::Syntax(error.to_string())),
            Err(_) => return Err(ConditionError::Syntax("cannot be parsed".into())),
        };
        validate_ast(&program, 0)?;
        let variables: Vec<String> = program.references().variables().into_iter().map(str::to_owned).collect();
        if let Some(name) = variables.into_iter().find(|name| !VARIABLES.contains(&name.as_str())) {
            return Err(ConditionError::UnknownVariable(name));
        }
        let condition = Condition { source: source.into(), program };
        match condition.evaluate(&SAMPLE_CONTEXT) {
            Ok(Value::Bool(_)) => Ok(condition),
            Ok(other) => Err(ConditionError::NotBool(format!("{other:?}"))),
            Err(reason) => Err(ConditionError::NotBool(reason)),
        }
    }

    pub fn source(&self) -> &str {
        &self.source
    }

    pub fn reads_address(&self) -> bool {
        self.program.references().has_variable("address")
    }

    pub fn holds(&self, ctx: &ConditionContext<'_>) -> bool {
        match self.evaluate(ctx) {
            Ok(Value::Bool(holds)) => holds,
            Ok(_) => false,
            Err(reason) => {
                tracing::debug!(condition = %self.source, reason, "cannot evaluate condition; treating it as false");
                false
            }
        }
    }

    fn evaluate(&self, ctx: &ConditionContext<'_>) -> Result<Value, String> {
        let result = catch_unwind(AssertUnwindSafe(|| Value::resolve(&self.program, &cel_context(ctx))));
        match result {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the evaluation failed".into()),
        }
    }
}

fn cel_context<'a>(ctx: &ConditionContext<'_>) -> Context<'a, 'a> {
    static ENVIRONMENT: std::sync::LazyLock<Arc<Env>> = std::sync::LazyLock::new(|| Arc::new(Env::stdlib()));
    let mut context = Context::with_env(ENVIRONMENT.clone());
    let ConditionContext { user, database, collection, address, at } = ctx;
    for (name, text) in [("user", user), ("database", database), ("collection", collection), ("address", address)] {
        context.add_variable_from_value(name, Value::from((*text).to_owned()));
    }
    let seconds = at.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_secs();
    let minute = seconds % SECONDS_PER_DAY / 60;
    context.add_variable_from_value("time", Value::from(format!("{:02}:{:02}", minute / 60, minute % 60)));
    // 1 January 1970 was a Thursday.
    let weekday = (seconds / SECONDS_PER_DAY + 3) % 7 + 1;
    context.add_variable_from_value("weekday", Value::Int(weekday.cast_signed()));
    context
}

/// Estimates the nesting of an expression from its brackets and prefix operators. The check precedes parsing, because
/// the parser recurses to the same depth.
fn nesting_depth(source: &str) -> usize {
    let mut outer = Vec::new();
    let mut depth = 0_usize;
    let mut deepest = 0;
    for c in source.chars() {
        match c {
            '(' | '[' | '{' => {
                outer.push(depth);
                depth += 1;
            }
            // A closing bracket also ends the prefix operators inside it.
            ')' | ']' | '}' => depth = outer.pop().unwrap_or(depth),
            '!' | '-' | '?' => depth += 1,
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

fn validate_ast(expression: &IdedExpr, depth: usize) -> Result<(), ConditionError> {
    if depth > DEPTH_MAX * 4 {
        return Err(ConditionError::TooDeep);
    }
    match &expression.expr {
        Expr::Comprehension(_) => Err(ConditionError::Loop),
        Expr::Call(call) => {
            let mut operands = call.target.iter().map(AsRef::as_ref).chain(&call.args);
            operands.try_for_each(|operand| validate_ast(operand, depth + 1))
        }
        Expr::Select(select) => validate_ast(&select.operand, depth + 1),
        Expr::List(list) => list.elements.iter().try_for_each(|operand| validate_ast(operand, depth + 1)),
        Expr::Map(map) => map.entries.iter().try_for_each(|entry| match &entry.expr {
            EntryExpr::MapEntry(entry) => {
                validate_ast(&entry.key, depth + 1).and_then(|()| validate_ast(&entry.value, depth + 1))
            }
            EntryExpr::StructField(field) => validate_ast(&field.value, depth + 1),
        }),
        Expr::Struct(_) => Err(ConditionError::Syntax("structs are not supported".into())),
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Tuesday, 2023-11-14, 22:13:20 UTC.
    const AT_S: u64 = 1_700_000_000;

    fn holds(source: &str) -> bool {
        let condition = Condition::compile_strict(source).unwrap_or_else(|error| panic!("{source}: {error}"));
        assert_eq!(condition.source(), source);
        condition.holds(&ConditionContext {
            user: "alice",
            database: "sales",
            collection: "orders",
            address: "10.1.2.3",
            at: UNIX_EPOCH + Duration::from_secs(AT_S),
        })
    }

    #[test]
    fn every_variable_and_the_usual_operators() {
        for source in [
            "true",
            "user == 'alice'",
            "user in ['bob', 'alice'] && database != 'hr'",
            "collection.startsWith('ord')",
            "address.startsWith('10.1.')",
            "time >= '22:00' && time < '22:14'",
            "weekday == 2",
            "weekday <= 5 ? time > '08:00' : false",
        ] {
            assert!(holds(source), "{source}");
        }
        for source in ["false", "user == 'bob'", "time < '08:00'", "weekday > 5", "!(database == 'sales')"] {
            assert!(!holds(source), "{source}");
        }
    }

    #[test]
    fn invalid_conditions_are_rejected() {
        let error_for = |source: &str| Condition::compile(source).map(|_| ()).unwrap_err();
        for source in ["", "user ==", "user = 'a'", "((", "'a", "@"] {
            assert!(matches!(error_for(source), ConditionError::Syntax(_)), "{source}: {:?}", error_for(source));
        }
        assert_eq!(error_for("usr == 'a'"), ConditionError::UnknownVariable("usr".into()));
        for source in ["user", "1 + 1", "user + 1 == 2", "nonsense(user)", "user.nonsense()"] {
            assert!(matches!(error_for(source), ConditionError::NotBool(_)), "{source}: {:?}", error_for(source));
        }
        assert_eq!(error_for("[1, 2].all(x, x > 0)"), ConditionError::Loop);
        assert_eq!(error_for(&format!("user == '{}'", "x".repeat(1024))), ConditionError::TooLong);
        assert_eq!(error_for(&format!("{}true{}", "(".repeat(100), ")".repeat(100))), ConditionError::TooDeep);
        assert_eq!(error_for(&format!("{}true", "!".repeat(100))), ConditionError::TooDeep);
        // Brackets and prefix operators add up.
        let alternating = |times: usize| format!("{}true{}", "!(".repeat(times), ")".repeat(times));
        assert_eq!(error_for(&alternating(DEPTH_MAX / 2 + 1)), ConditionError::TooDeep);
        assert!(Condition::compile(&alternating(DEPTH_MAX / 2)).is_ok());
        assert!(Condition::compile(&vec!["!(user == 'a')"; DEPTH_MAX - 1].join("||")).is_ok());
    }

    #[test]
    fn a_part_that_can_never_work_is_rejected_unless_it_is_stored() {
        for (source, cause) in [
            ("address.startsWith('10.') && collection.matches('^b')", "matches"),
            ("user == 'a' || user.nonsense()", "nonsense"),
            ("user == 'x' && weekday > '5'", "weekday is a number"),
            ("user == 'x' && collection", "true or false"),
            ("user == 'x' ? user + 1 == 2 : true", "true or false"),
            ("weekday in ['Sat', 'Sun']", "weekday is a number"),
            ("weekday == 0", "weekday is a number"),
            ("'8:00' <= time", "time is a text"),
            ("address != '10.0.0.0/8'", "address is one IP address"),
            ("user == 7", "user is a text"),
        ] {
            assert!(Condition::compile(source).is_ok(), "{source}");
            let error = Condition::compile_strict(source).unwrap_err().to_string();
            assert!(error.contains(cause), "{source}: {error}");
        }
        assert!(holds("user in {'alice': 1} && {'alice': 1}[user] == 1"), "only some values fail");
        assert!(holds("weekday > 0 && time < '24:00' && time >= '08' && address == '10.1.2.3'"));
    }

    /// Nodes compile conditions on runtime threads, where a stack overflow ends the process.
    #[test]
    fn chains_as_long_as_a_condition_may_be_fit_a_threads_stack() {
        let run_in_thread = |work: fn()| std::thread::Builder::new().stack_size(2 << 20).spawn(work).unwrap().join();
        let compiled = run_in_thread(|| {
            for (first, repeated, last) in [
                ("1", "+1", " == 2"),
                ("user", ".a", ""),
                ("user", "[0]", ""),
                ("user", ".size()", ""),
                ("1", "<1", ""),
            ] {
                let times = (MAX_CONDITION_BYTES - first.len() - last.len()) / repeated.len();
                let error = Condition::compile(&format!("{first}{}{last}", repeated.repeat(times))).unwrap_err();
                assert_eq!(error, ConditionError::TooDeep, "{repeated}");
            }
            assert!(Condition::compile_strict(&format!("1{} == 121", "+1".repeat(120))).is_ok());
            assert!(holds(&format!("true{}", "&&true".repeat(150))));
        });
        assert!(compiled.is_ok());
    }

    proptest! {
        #[test]
        fn any_text_is_a_condition_or_refused(source in "[a-z0-9'\"()\\[\\]{}!&|=<>+.?: -]{0,80}") {
            let _ = Condition::compile_strict(&source);
        }
    }
}
