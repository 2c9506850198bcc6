package definitions

import "github.com/ferrymq/ferrymq/transport/access"

// AddUsersWithWholeRights is like AddUsers for a file in which the parts of rights do not fit.
func (d *Document) AddUsersWithWholeRights(to *access.Document, x *access.Extras) (added, notes []string, err error) {
	users, notes := d.newUsers(to, x)
	return nil, notes, addUsers(to, x, users)
}
