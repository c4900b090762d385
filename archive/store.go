package archive

import (
	"context"
	"io"
	"iter"
	"time"
)

// Store holds the objects of one archive, such as a directory or a prefix in an S3 bucket.
// Package archivetest checks an implementation.
//
// A key is a relative path with slashes, whose elements consist of ASCII letters, digits, '-'
// and '.', and do not start with '.'. All methods are safe for concurrent use, and return
// promptly when their context is done. A method sees the effect of every call that has
// returned before it started. Errors must not contain credentials.
type Store interface {
	// Name returns the location for messages, without credentials.
	Name() string

	// Put stores the size bytes of body under key. The object appears atomically, and is
	// durable when Put returns nil. If body fails or ends early, Put stores nothing and returns
	// an error. After any other error, the object may or may not exist. Put must not read body
	// after it has returned.
	//
	// If the key exists, Put should leave it unchanged and return an error that matches
	// [io/fs.ErrExist]. A store that cannot guarantee this may replace the object: an archive
	// reuses a key only to retry with the same contents.
	Put(ctx context.Context, key string, body io.Reader, size int64) error

	// Get opens an object. If it does not exist, Get itself returns an error that matches
	// [io/fs.ErrNotExist]. ctx also applies to reading.
	Get(ctx context.Context, key string) (io.ReadCloser, error)

	// List yields the objects below prefix, at any depth and in any order. prefix is empty or
	// ends with a slash. The iteration stops after an error.
	List(ctx context.Context, prefix string) iter.Seq2[Object, error]

	// Delete removes an object. It is not an error if the object does not exist.
	Delete(ctx context.Context, key string) error
}

// Object describes an object in a [Store].
type Object struct {
	Key      string    // the complete key, including the listed prefix
	Size     int64     // in bytes
	Modified time.Time // when the object was stored, by the store's clock
}

// headerKey is the object that marks a location as an archive.
const headerKey = "archive.json"
