//! Extended attributes of an open file. They are available also after the file was renamed or removed.

use bytes::Bytes;
use pando_proto::mds::{GetXattrRequest, ListXattrRequest, RemoveXattrRequest, SetXattrRequest};

use super::OpenFile;
use crate::client::call;
use crate::ops::set_xattr_request;
use crate::path::check_xattr_name;
use crate::{Result, XattrMode};

impl OpenFile {
    pub async fn get_xattr(&self, name: &[u8]) -> Result<Bytes> {
        let (caller, target) = (self.client.caller(), self.target());
        let request = GetXattrRequest { caller, target, follow: false, name: check_xattr_name(name)? };
        Ok(call!(by self.handle, self, &self.path, GetXattr, request)?.value)
    }

    pub async fn set_xattr(&self, name: &[u8], value: &[u8], mode: XattrMode) -> Result<()> {
        let (caller, target) = (self.client.caller(), self.target());
        let request = SetXattrRequest { caller, target, ..set_xattr_request(name, value, mode)? };
        call!(by self.handle, self, &self.path, SetXattr, request).map(|_| ())
    }

    pub async fn list_xattr(&self) -> Result<Vec<Bytes>> {
        let (caller, target) = (self.client.caller(), self.target());
        let request = ListXattrRequest { caller, target, follow: false };
        Ok(call!(by self.handle, self, &self.path, ListXattr, request)?.names)
    }

    pub async fn remove_xattr(&self, name: &[u8]) -> Result<()> {
        let (caller, target) = (self.client.caller(), self.target());
        let request = RemoveXattrRequest { caller, target, follow: false, name: check_xattr_name(name)? };
        call!(by self.handle, self, &self.path, RemoveXattr, request).map(|_| ())
    }
}
