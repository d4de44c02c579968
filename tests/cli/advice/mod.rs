//! Each test provokes a message that advises something, follows the advice, and sees the problem gone.

mod commands;
mod guard;
mod discovery;
mod input;
mod servers;
