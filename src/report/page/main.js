const { lanes } = JSON.parse(document.getElementById("data").textContent);
document.getElementById("events").textContent = lanes.flatMap((lane) => lane.events.map((event) => `${lane.name} ${event.text}`)).join("\n");
