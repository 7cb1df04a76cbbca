//! Access to the decoder of probe packets, for the fuzz target `node_input`.

use shoal_model::IpFamily;

use super::ProbePacket;

/// Returns whether `bytes` is a probe of either family. Panics if a probe changes when it is encoded again.
pub fn decode(bytes: &[u8]) -> bool {
    let mut is_probe = false;
    for family in [IpFamily::V4, IpFamily::V6] {
        if let Some(packet) = ProbePacket::decode(family, bytes) {
            assert_eq!(ProbePacket::decode(family, &packet.encode()), Some(packet));
            is_probe = true;
        }
    }
    is_probe
}
