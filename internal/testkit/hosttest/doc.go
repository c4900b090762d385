// Package hosttest has the parts of a test that runs zeoraid as a process:
//
//   - [Program] builds zeoraid.
//   - [Process] starts, signals and awaits a host, or any other program, and keeps its output.
//   - [Ledger] commits through hosts while a test injects faults, and finds lost commits.
//
// Configurations, networks and faults belong to the suites in the folder tests.
package hosttest
