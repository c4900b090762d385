// Package mirrorfixture provides fixtures for tests of a mirror. A [World] has disks and a membership
// store that outlive the mirror, and methods to inject faults, commit and compare logs. Only tests
// import this package.
package mirrorfixture
