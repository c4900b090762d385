package loadhint

import "context"

type listAfterKey struct{}

// ListAfter marks listings of an archive's store whose caller needs only the keys that sort after key.
func ListAfter(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, listAfterKey{}, key)
}

// ListsAfter returns the key of [ListAfter], or "".
func ListsAfter(ctx context.Context) string {
	key, _ := ctx.Value(listAfterKey{}).(string)
	return key
}
