// Package answer recognizes the errors of a storage that are valid results.
package answer

import (
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
)

// IsNotFound reports whether err says that an object is missing, and is not another error that wraps such an answer.
func IsNotFound(err error) bool {
	return err != nil && errtype.Is[*storage.NotFoundError](err) && storage.Classify(err) == storage.ClassAnswer
}
