// Package librarytests checks that View, Transact, Follow and Copy keep their promises on every kind
// of storage. With the tag interop, that includes clients of Python's server, and its files.
package librarytests
