package zeoclient

import (
	"github.com/zeoraid/raidstorage/internal/seal"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The extension is a pickled dict in a storage and a dict on the wire. An empty dict
// and none cannot be told apart there: none is handed out for both. What is handed out
// is pickled as zeowire.AppendPickle does, protocol 3 without a memo.

// wireExtension returns the dict of a pickled extension, or the pickle itself if it has
// values that we do not know. *storage.InvalidError if it is
// something else than a dict.
func wireExtension(pickled []byte) (zeowire.Value, error) {
	if len(pickled) == 0 {
		return zeowire.Dict(), nil
	}
	v, err := (&zeowire.Decoder{Encoding: zeowire.Pickle}).Value(pickled)
	if err != nil {
		return zeowire.Bytes(pickled), nil
	}
	if v.Kind() != zeowire.KindDict {
		return v, &storage.InvalidError{Op: "begin", Reason: "extension is not a dict"}
	}
	return v.Clone(), nil
}

// storedExtension pickles a dict that a server sent.
func storedExtension(v zeowire.Value) ([]byte, error) {
	if v.IsNone() {
		return nil, nil
	}
	if pickled, ok := v.Bytes(); ok {
		return append([]byte{}, seal.Strip(pickled)...), nil
	}
	pairs, ok := v.Pairs()
	if !ok {
		return nil, violation("extension is not a dict")
	}
	whole, _ := v.Get(zeowire.WholeExtension) // of our server, whose Python clients cannot read some values, or as we have sent it
	if pickled, ok := whole.Bytes(); ok {
		return append([]byte{}, seal.Strip(pickled)...), nil // released servers hand it out as it is in the file
	}
	if len(pairs) == 0 {
		return nil, nil
	}
	pickled, err := zeowire.AppendPickle(nil, v)
	if err != nil {
		return nil, violation("extension cannot be pickled")
	}
	return pickled, nil
}

// bytesOrText returns what may be bytes or a str, as a copy.
func bytesOrText(v zeowire.Value) ([]byte, bool) {
	if s, ok := v.Text(); ok {
		return []byte(s), true
	}
	b, ok := v.Bytes()
	return append([]byte{}, b...), ok || v.IsNone()
}

// decodeTxnInfo makes a TxnInfo of an entry of undoLog or history. What it has besides the
// known keys is the extension. tid says where the tid is. In an undo log of Python's file storage an
// extension may have taken the place of a known key: what is no such value then is left out.
func decodeTxnInfo(v zeowire.Value, tidKey string, tid func(zeowire.Value) (storage.TID, bool)) (storage.TxnInfo, error) {
	var t storage.TxnInfo
	pairs, ok := v.Pairs()
	if !ok {
		return t, violation("entry is not a dict")
	}
	var rest []zeowire.Pair
	found := false
	for i := 0; i < len(pairs); i += 2 {
		key, value := pairs[i], pairs[i+1]
		name, _ := key.Text()
		switch name {
		case tidKey:
			t.TID, found = tid(value)
		case "user_name":
			t.User, _ = bytesOrText(value)
		case "description":
			t.Description, _ = bytesOrText(value)
		case "size":
			t.Size, _ = value.Int()
		case "time":
		default:
			rest = append(rest, zeowire.Pair{Key: key, Value: value})
		}
	}
	if !found {
		return t, violation("entry has no tid")
	}
	t.Status = storage.StatusNormal
	var err error
	t.Extension, err = storedExtension(zeowire.Dict(rest...))
	return t, err
}
