// Every name that the C++ header has gained since 647c72dd.
#include <leasehold.hpp>

void (leasehold::Lock::*use_progress)() const noexcept = &leasehold::Lock::progress;

int main() { return 0; }
