//! Compile-time checks that the generated module `rust` is made of. None generates code.

use std::marker::PhantomData;

/// `pin!(path: fn(A) -> B)` checks a function's signature; `pin!(fn f..)` type-checks a function.
macro_rules! pin {
    (fn $($function:tt)*) => { const _: () = { fn $($function)* }; };
    (const fn $($function:tt)*) => { const _: () = { const fn $($function)* }; };
    ($function:path: $signature:ty) => { pin!(fn f() { let _: $signature = $function; }); };
}

/// `is!(&value => Type)` checks that the value has exactly this type: no coercion applies.
macro_rules! is {
    ($($value:expr => $type:ty),*) => {{
        $(let _: std::marker::PhantomData<*mut $type> = crate::api::pins::type_of($value);)*
    }};
}

/// Checks that two types are the same.
macro_rules! same {
    ($one:ty, $other:ty) => {{
        let _: std::marker::PhantomData<*mut $one> = std::marker::PhantomData::<*mut $other>;
    }};
}

pub fn type_of<T>(_: &T) -> PhantomData<*mut T> {
    PhantomData
}
