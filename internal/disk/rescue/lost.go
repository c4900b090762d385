package rescue

import "errors"

// A storage that has lost its data file refuses writes until it is reopened. Its health check then wraps one of these errors.
var (
	// ErrLost means that the storage must stay open, because nothing else may have its data.
	ErrLost = errors.New("no longer writes to it")
	// ErrBack means that the file has returned, so that reopening the storage loses nothing. A storage whose file is in place,
	// but must be indexed again, reports it too.
	ErrBack = errors.New("does not write to it until it reopens the file")
)
