// Package nanojson lets encoding/json/v2 encode and decode a struct with fields of type time.Duration, for which it
// has no default form. They are nanoseconds, as in encoding/json.
//
// A public struct that has such a field, or embeds a struct with one, calls this package from its methods
// MarshalJSONTo and UnmarshalJSONFrom. Under encoding/json the methods decline, so its output does not depend
// on them, not even for a struct that inherits them by embedding.
//
// Its test is admin/json_test.go.
package nanojson

import (
	v1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
)

// Marshal encodes v, which is the receiver of the calling method.
func Marshal(enc *jsontext.Encoder, v any) error {
	if hasOptions(enc.Options()) {
		return errors.ErrUnsupported // selects the default encoding
	}
	return json.MarshalEncode(enc, v, options()) // calls the method again
}

// Unmarshal decodes into v, which is the receiver of the calling method.
func Unmarshal(dec *jsontext.Decoder, v any) error {
	if hasOptions(dec.Options()) {
		return errors.ErrUnsupported
	}
	return json.UnmarshalDecode(dec, v, options())
}

// options includes the legacy errors, because only they allow an embedded struct to have JSON methods.
func options() json.Options {
	return json.JoinOptions(v1.FormatDurationAsNano(true), v1.ReportErrorsWithLegacySemantics(true))
}

func hasOptions(o json.Options) bool {
	nano, _ := json.GetOption(o, v1.FormatDurationAsNano)
	legacy, _ := json.GetOption(o, v1.ReportErrorsWithLegacySemantics)
	return nano && legacy
}
