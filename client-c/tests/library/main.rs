//! `libleasehold` as its users get it: installed by its Makefile, and used by C, C++ and Python
//! programs against a real cluster of three nodes.

mod abi;
mod accounts;
mod compat;
mod documents;
mod foreign;
mod gateway;
mod groups;
mod java;
mod programs;
mod python;
mod recipes;
mod strangers;
mod support;
mod waiting;
