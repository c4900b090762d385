// Package archive keeps a continuous backup of a storage, blobs included, in a directory or an
// object store, and restores it to any archived transaction.
package archive
