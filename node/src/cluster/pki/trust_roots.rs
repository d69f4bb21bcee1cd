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
    tls::parse_cert(der).is_some_and(|(said, _)| said.issuer == said.subject)
}

impl TrustRoots {
    /// From certificates one behind the other; `None` where one does not parse or there is no root.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let (mut all, mut rest) = (Vec::new(), bytes);
        while !rest.is_empty() {
            let (_, behind) = tls::parse_cert(rest)?;
            all.push(rest[..rest.len() - behind.len()].to_vec());
            rest = behind;
        }
        let all = TrustRoots(all);
        (!all.roots().is_empty()).then_some(all)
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

    /// Those to trust, the oldest first.
    pub(crate) fn roots(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).filter(|der| is_root(der)).collect()
    }

    /// The root that new certificates come from.
    pub(crate) fn newest(&self) -> &[u8] {
        self.roots().last().copied().unwrap_or_default()
    }

    /// The root that signed a certificate of this node's own, by its name.
    pub(crate) fn signer_of(&self, certificate: &[u8]) -> Option<&[u8]> {
        let (said, _) = tls::parse_cert(certificate)?;
        let named = |root: &&[u8]| tls::parse_cert(root).is_some_and(|(root, _)| root.subject == said.issuer);
        self.roots().into_iter().find(named)
    }

    /// What is shown to peers: the certificate, and whatever may lead from it to a CA that they know.
    pub(crate) fn chain<'c>(&'c self, certificate: &'c [u8]) -> Vec<&'c [u8]> {
        let (roots, crosses): (Vec<_>, Vec<_>) =
            self.0.iter().map(Vec::as_slice).partition(|der| is_root(der));
        [vec![certificate], crosses, roots].concat()
    }

    /// The roots to trust given those in the tables (`said`). `None` if they are unchanged, or if the tables
    /// are behind what this node already knows.
    pub(crate) fn updated_by(&self, said: TrustRoots) -> Option<TrustRoots> {
        let known = said.roots().contains(&self.newest());
        (known && said != *self).then_some(said)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::ClusterCa;

    #[test]
    fn trust_only_goes_forward() {
        let make = |name: &str| ClusterCa::generate(name).unwrap();
        let (one, two, three) = (make("1"), make("2"), make("3"));
        let cross = |old: &ClusterCa, new: &ClusterCa, name: &str| old.cross_sign(new, name).unwrap();
        let of = |ders: &[&[u8]]| TrustRoots::from_certificates(ders).unwrap();
        let (old, new) = (of(&[one.certificate()]), of(&[two.certificate()]));
        let both = of(&[one.certificate(), two.certificate(), &cross(&one, &two, "2")]);
        assert_eq!(TrustRoots::parse(&both.to_bytes()), Some(both.clone()));
        assert_eq!((both.roots().len(), both.newest()), (2, two.certificate()));
        assert_eq!(old.updated_by(both.clone()), Some(both.clone()));
        assert_eq!(both.updated_by(new.clone()), Some(new.clone()));
        assert_eq!(both.updated_by(both.clone()), None);
        assert_eq!(both.updated_by(old.clone()), None, "tables of before");
        assert_eq!(new.updated_by(old.clone()), None, "tables of long before");
        let next = of(&[two.certificate(), three.certificate(), &cross(&two, &three, "3")]);
        assert_eq!(new.updated_by(next.clone()), Some(next));
        assert!(TrustRoots::parse(b"nothing").is_none() && TrustRoots::parse(b"").is_none());
        assert!(TrustRoots::parse(&cross(&one, &two, "2")).is_none(), "no root");
    }
}
