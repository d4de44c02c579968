//! Each test provokes a message that advises something, follows the advice, and sees the problem gone.

mod commands;
mod discovery;
mod guard;
mod input;
mod servers;
