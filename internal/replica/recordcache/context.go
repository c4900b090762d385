package recordcache

import "context"

type allowedKey struct{}

// Allowing is the context of an application's load, which a backend may answer from the cache. Any other
// load reads the file and leaves the cache alone, so code that examines a backend need not know of it.
type Allowing struct{ context.Context }

// Value implements context.Context.
func (a *Allowing) Value(key any) any {
	if key == (allowedKey{}) {
		return true
	}
	return a.Context.Value(key)
}

// Allowed reports whether ctx descends from an [Allowing].
func Allowed(ctx context.Context) bool { return ctx.Value(allowedKey{}) != nil }
