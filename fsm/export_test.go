package fsm

// CurrentWork returns the number of the latest request for background work. The partition drops a
// result whose Work field has any other value.
func (p *Partition) CurrentWork() uint32 { return p.work }

// LastWriteNumber returns the sequence number of the latest request to the coordinator.
func (p *Partition) LastWriteNumber() int64 { return p.writeNumber }
