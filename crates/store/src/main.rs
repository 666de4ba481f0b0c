//! The program `almadia-store`. Its commands are in `commands.rs`.

/// The memory allocator. For each request, one thread allocates many small objects and another
/// thread frees them. This allocator is faster at that than the default one.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    almadia_store::main()
}
