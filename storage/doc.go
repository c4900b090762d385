// Package storage defines the contract between a mirror, its backends and its users: [Storage],
// [Txn], identifiers, errors and the optional interfaces.
//
// A backend needs only this package. Package raidstorage re-exports it through aliases.
package storage
