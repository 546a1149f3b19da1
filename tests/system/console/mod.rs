//! Tests of the HTTP port: health checks, the API, and the console in a browser.

mod backups;
mod browser;
mod health;
mod locks;
mod logins;
mod pages;
mod protection;
mod tree;
