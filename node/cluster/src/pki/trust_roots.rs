//! The CA certificates that a node trusts: one, or two during a CA rotation.
//!
//! During a rotation, a node presents a cross-certificate after its own certificate, in which the old CA
//! signs the new CA's key. So a member that was offline and knows only the old CA can still be reached, and
//! learns of the new CA through the log.
//!
//! Invariant: trust only moves forward. Tables that are behind the node's files, as during log replay, do not
//! bring an older set of CAs back.

use quire_proto::store::{Meta, RotationRow};

use crate::tls;

/// Root certificates, oldest first, followed by cross-certificates. All are DER.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrustRoots(Vec<Vec<u8>>);

fn is_root(der: &[u8]) -> bool {
    tls::parse_cert(der).is_some_and(|(info, _)| info.issuer == info.subject)
}

impl TrustRoots {
    /// Parses concatenated certificates. `None` if one is invalid, or there is no root.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut certificates = Vec::new();
        let mut rest = bytes;
        while !rest.is_empty() {
            let (_, after) = tls::parse_cert(rest)?;
            certificates.push(rest[..rest.len() - after.len()].to_vec());
            rest = after;
        }

        let parsed = TrustRoots(certificates);
        (!parsed.roots().is_empty()).then_some(parsed)
    }

    /// From the certificates in a join reply.
    pub(crate) fn from_certificates(certificates: &[impl AsRef<[u8]>]) -> Option<Self> {
        Self::parse(&certificates.iter().flat_map(AsRef::as_ref).copied().collect::<Vec<u8>>())
    }

    /// From the replicated tables. `None` before the cluster is bootstrapped.
    pub(crate) fn from_tables(meta: &Meta, row: &RotationRow) -> Option<Self> {
        let next = quire_coordinator::raft::rotation::next_ca(row);
        let parts = [
            Some(&meta.ca_certificate_der),
            next.map(|ca| &ca.certificate_der),
            next.map(|ca| &ca.cross_der),
        ];
        Self::from_certificates(&parts.into_iter().flatten().collect::<Vec<_>>())
    }

    /// The certificates, concatenated.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.0.concat()
    }

    /// All certificates, for a join reply.
    pub(crate) fn certificates(&self) -> &[Vec<u8>] {
        &self.0
    }

    /// The root certificates, oldest first.
    pub(crate) fn roots(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).filter(|der| is_root(der)).collect()
    }

    /// The root that new certificates come from.
    pub(crate) fn newest(&self) -> &[u8] {
        self.roots().last().copied().unwrap_or_default()
    }

    /// The root that signed one of this node's own certificates. It is found by name, without verifying the signature.
    pub(crate) fn signer_of(&self, certificate: &[u8]) -> Option<&[u8]> {
        let (info, _) = tls::parse_cert(certificate)?;
        let is_issuer =
            |root: &&[u8]| tls::parse_cert(root).is_some_and(|(root, _)| root.subject == info.issuer);
        self.roots().into_iter().find(is_issuer)
    }

    /// The chain to present to peers: the certificate, and all others that may link it to a CA that they trust.
    pub(crate) fn chain<'c>(&'c self, certificate: &'c [u8]) -> Vec<&'c [u8]> {
        let (roots, crosses): (Vec<_>, Vec<_>) =
            self.0.iter().map(Vec::as_slice).partition(|der| is_root(der));
        [vec![certificate], crosses, roots].concat()
    }

    /// The roots to trust given those in the tables (`committed`). `None` if they are unchanged, or if the tables
    /// are behind what this node already knows.
    pub(crate) fn updated_by(&self, committed: TrustRoots) -> Option<TrustRoots> {
        let has_newest = committed.roots().contains(&self.newest());
        (has_newest && committed != *self).then_some(committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::ClusterCa;

    #[test]
    fn trust_roots_follow_a_ca_rotation_but_never_go_back() {
        let [one, two, three] = ["1", "2", "3"].map(|name| ClusterCa::generate(name).unwrap());
        let cross = |old: &ClusterCa, new: &ClusterCa, name: &str| old.cross_sign(new, name).unwrap();
        let roots_of = |ders: &[&[u8]]| TrustRoots::from_certificates(ders).unwrap();
        let old = roots_of(&[one.certificate()]);
        let new = roots_of(&[two.certificate()]);
        let both = roots_of(&[one.certificate(), two.certificate(), &cross(&one, &two, "2")]);

        assert_eq!(TrustRoots::parse(&both.to_bytes()), Some(both.clone()));
        assert_eq!((both.roots().len(), both.newest()), (2, two.certificate()));

        assert_eq!(old.updated_by(both.clone()), Some(both.clone()));
        assert_eq!(both.updated_by(new.clone()), Some(new.clone()));
        assert_eq!(both.updated_by(both.clone()), None);
        assert_eq!(both.updated_by(old.clone()), None, "tables from before the rotation began");
        assert_eq!(new.updated_by(old.clone()), None, "the same tables, after the rotation");

        let next = roots_of(&[two.certificate(), three.certificate(), &cross(&two, &three, "3")]);
        assert_eq!(new.updated_by(next.clone()), Some(next));

        assert!(TrustRoots::parse(b"nothing").is_none() && TrustRoots::parse(b"").is_none());
        assert!(TrustRoots::parse(&cross(&one, &two, "2")).is_none(), "no root");
    }
}
