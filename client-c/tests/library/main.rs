//! `libleasehold` as its users get it: installed by its Makefile, and used by C, C++ and Python
//! programs against a real cluster of three nodes.

mod abi;
mod accounts;
mod compat;
mod consumer;
mod documents;
mod gateway;
mod guest;
mod java;
mod kafka;
mod languages;
mod layers;
mod layouts;
mod linkers;
mod pinned;
mod programs;
mod python;
mod recipes;
mod strangers;
mod support;
