//! Streams.

use std::sync::Arc;

use biplane_wire::request::{ClientRequest, CreateStream, UpdateStream};
use biplane_wire::response::{StreamDetails, StreamRecord};
use biplane_wire::v12::Resource;
use biplane_wire::{ErrorCode, TlvBuilder};
use serde::Deserialize;

use super::patch::{OptionValues, old_update, with_options};
use super::{Served, decode, decode_present, name, options};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::shapes::StreamJson;

#[derive(Deserialize)]
struct NameBody {
    name: String,
    #[serde(default)]
    options: OptionValues,
}

impl Web {
    pub(super) async fn streams(&self, call: &Call, caller: &Caller) -> Served {
        let payload = self.read(call, caller, &ClientRequest::GetStreams).await?;
        let mut streams: Vec<StreamRecord<'_>> = decode(&payload)?;
        streams.sort_by_key(|stream| stream.id);
        let streams: Vec<_> = streams.into_iter().map(StreamJson::from).collect();
        Ok(Answer::json(&streams))
    }

    pub(super) async fn stream(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetStream(call.stream()?);
        let payload = self.read(call, caller, &request).await?;
        let mut stream: StreamDetails<'_> = decode_present(&payload)?;
        stream.topics.sort_by_key(|topic| topic.id);
        Ok(Answer::json(&StreamJson::from(stream)))
    }

    pub(super) async fn create_stream(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let body: NameBody = call.json()?;
        let block = with_options(TlvBuilder::new(), &body.options)?;
        let request = ClientRequest::CreateStream(CreateStream {
            name: name(&body.name, ErrorCode::InvalidStreamName)?,
            options: options(&block)?,
        });
        let payload = self.write(call, caller, &request).await?;
        let stream: StreamDetails<'_> = decode(&payload)?;
        Ok(Answer::json(&StreamJson::from(stream)))
    }

    pub(super) async fn update_stream(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let stream = call.identifier(0)?;
        let Some(body) = old_update::<NameBody>(call)? else {
            return self.patch(call, caller, Resource::Stream(stream)).await;
        };
        let block = with_options(TlvBuilder::new(), &body.options)?;
        let request = ClientRequest::UpdateStream(UpdateStream {
            stream,
            name: name(&body.name, ErrorCode::InvalidStreamName)?,
            options: options(&block)?,
        });
        self.commit(call, caller, request).await
    }
}
