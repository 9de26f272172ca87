//! The command `alarm`: lists alarms, and clears them.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};

use super::execute;
use crate::cli::{Command, Invocation, command, group};
use crate::client::{CallError, GrpcClient};
use crate::failure::Failure;

/// `alarm`
pub static ALARM: Command = group!("alarm", "Alarm related commands", &[&DISARM, &LIST]);

static DISARM: Command = command("disarm", "[flags]", "Disarms all alarms", disarm);

static LIST: Command = command("list", "[flags]", "Lists all alarms", list);

/// The alarms of all members.
pub async fn alarms(client: &GrpcClient) -> Result<AlarmResponse, CallError> {
    let request = AlarmRequest { action: AlarmAction::Get.into(), member_id: 0, alarm: AlarmType::None.into() };
    client.read(async |link| link.maintenance().alarm(request).await).await
}

fn list(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "alarm list command accepts no arguments")?;
    execute(invocation, async |client| Ok(alarms(&client).await?))
}

fn disarm(invocation: &Invocation) -> Result<(), Failure> {
    invocation.require_arguments(0, "alarm disarm command accepts no arguments")?;
    execute(invocation, async |client| {
        let mut disarmed = AlarmResponse::default();
        for alarm in alarms(&client).await?.alarms {
            let action = AlarmAction::Deactivate.into();
            let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
            let response = client.write(async |link| link.maintenance().alarm(request).await).await?;
            disarmed.alarms.extend(response.alarms);
        }
        Ok(disarmed)
    })
}
