package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// Startup retries the backends that it needs, unless no retry can succeed. A missing directory is no such case,
// because its disk may be mounted late. Nor is a lock of another process or mirror, which may be stopping.

// areMisconfigured reports whether each of the backends has failed to open because of a mistake in its path or its codec.
func areMisconfigured(ctx context.Context, failed []*backend) bool {
	others := slices.DeleteFunc(slices.Clone(failed), func(b *backend) bool { return b.isMisconfigured(ctx) })
	return len(others) == 0
}

// sameFileError is the cause of a backend whose file is that of another backend.
type sameFileError struct{ path, other string }

func (e *sameFileError) Error() string {
	return fmt.Sprintf("%s is also the file of backend %s; each backend needs its own", e.path, e.other)
}

// isMisconfigured is areMisconfigured for b. It corrects the reason of a backend that is locked by another one.
func (b *backend) isMisconfigured(ctx context.Context) bool {
	cause := b.snapshot().cause
	locked, ok := errors.AsType[lockedFile](cause)
	if !ok {
		hasWrongPath := errtype.Is[*sameFileError](cause) || errors.Is(cause, syscall.EISDIR) || errors.Is(cause, syscall.ENOTDIR)
		return hasWrongPath || lacksCodec(cause)
	}
	for _, other := range b.m.snapshots() {
		if other.session == nil {
			continue
		}
		same, _ := deadline.Call(ctx, b.m.detached(b.m.readTimeout()), func(context.Context) (bool, error) {
			return other.session.hasFile(locked.LockedFile()), nil
		})
		if same {
			b.setCause(&sameFileError{locked.LockedFile(), other.name})
			return true
		}
	}
	return false
}
