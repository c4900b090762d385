package zeowire

import (
	"errors"

	"github.com/zeoraid/raidstorage/internal/text/legacy"
)

// ErrPython2 reports a server whose messages only [Pickle2] can decode.
var ErrPython2 = errors.New("the server runs on Python 2")

// HoldsPython2 is a key in the reply of package zeoserver to get_info. Only a Python 2 database has it.
const HoldsPython2 = "raidstorage_python2"

// AdaptiveID is the id of a call of register whose client connects again as Python 2 if it must, so that a
// refusal is no fault. Other servers just echo it, whereas they would reject another argument.
const AdaptiveID = -23

// FromPython2 reports whether a message was written by Python 2, whose method names are byte strings.
func FromPython2(enc Encoding, body []byte) bool {
	if enc == Pickle {
		enc = Pickle2
	}
	v, _ := (&Decoder{Encoding: enc}).Value(body)
	items, _ := v.Items()
	return len(items) == 4 && items[2].isBytesLike()
}

// RefusesPython3 reports whether the state of an exception from register means that the client must
// connect with [Pickle2].
func RefusesPython3(state string) bool { return legacy.Python2Refusal(state) }

// NeedsPython2 reports whether a registration that has failed with err should be repeated with [Pickle2].
func NeedsPython2(err error) bool {
	e, refused := errors.AsType[*Exception](err)
	return errors.Is(err, ErrPython2) || refused && RefusesPython3(e.State().String())
}
