//! What every command needs in addition to its own arguments.

use super::connect::CtlDialer;
use super::login::CtlLogin;
use super::output::Printer;

pub struct Context {
    pub dialer: CtlDialer,
    pub login: CtlLogin,
    pub output: Printer,
    pub yes: bool,
}
