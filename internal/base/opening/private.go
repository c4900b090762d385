package opening

// Link gives this module functions of a public package that other modules cannot call.
//
// Go has no visibility between a package and the world, and an internal package cannot reach the unexported parts of a
// public one. The public package therefore declares such functions as exported methods of an unexported, empty struct,
// and embeds a Link to that struct in its main type:
//
//	type privateAPI struct{}
//
//	func (privateAPI) Remove(s *Server, name string)
//
//	type privateLink = opening.Link[privateAPI] // the alias keeps the field unexported
//
//	type Server struct{ privateLink }
//
// A caller cannot name privateAPI, but [Private] infers it from the main type, with full type checking:
//
//	opening.Private[*zeoserver.Server]().Remove(s, name)
//
// Other modules cannot import this package. A Link has no size, and no state. tests/rules lists the permitted methods.
type Link[API any] struct{}

func (*Link[API]) api() (api API) { return api }

// Private returns the API of the [Link] that T embeds.
func Private[T interface{ api() API }, API any]() (api API) { return api }
