// The schedules page: registered workflows with their next and last runs, and a button to start each manually.

import { get, post, useLiveQuery } from "./api.js";
import { IS_REMOTE, navigate } from "./router.js";
import { RelativeTime, Button, EmptyState, TableHead, ErrorMessage, Status, html, buildJobPath, shortenRepository, useMaySubmit, useRef, useState } from "./components.js";
import { Form } from "./forms.js";

const MANUAL_EVENT = "workflow_dispatch";
const REF_FIELD = "the ref"; // no input's name has a space

export function Page() {
  const { data, error } = useLiveQuery("/v1/registrations", (change) => change.coterie || change.runs.length > 0);
  const maySubmit = useMaySubmit();
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  return html`
    <div class="head"><h1>Schedules</h1></div>
    ${data.registrations.length
      ? html`<table class="schedules">
          <${TableHead} names=${["Name", "Triggers", "Next run", "Last run", null]} />
          <tbody>${data.registrations.map((workflow) => html`<${Row} key=${workflow.name} workflow=${workflow} maySubmit=${maySubmit} />`)}</tbody>
        </table>`
      : IS_REMOTE ? html`<${EmptyState}>You have no workflows to start.<//>` : html`<${EmptyState} command="coterie exec --name nightly --cron '0 3 * * *' -- ./scrape.sh">
          Nothing is scheduled. Use <code>coterie workflow register</code> for a workflow, or schedule a command:<//>`}`;
}

// A repository's workflow is registered as REPOSITORY:PATH. Any other has the name that its user gave it.
const OF_REPOSITORY = /^(.+):\.\w+\/workflows\/(.+)$/;

export function getTitle({ name, title }) {
  const match = OF_REPOSITORY.exec(name);
  return match ? title || match[2] : name;
}

const getRepository = ({ name }) => shortenRepository(OF_REPOSITORY.exec(name)?.[1] ?? "");

export const getNextTime = ({ schedules }) => schedules.map((schedule) => schedule.next_at).filter(Boolean).sort()[0];

function Row({ workflow, maySubmit }) {
  const next = getNextTime(workflow);
  const events = workflow.events.filter((event) => event !== "schedule" && event !== MANUAL_EVENT);
  return html`<tr>
    <td class="wide" title=${workflow.name}><b>${getTitle(workflow)}</b> <span class="quiet-text">${getRepository(workflow)}</span></td>
    <td>
      ${workflow.schedules.map(({ cron, timezone }) => html`<div key=${cron}>
        <code>${cron}</code> <span class="quiet-text">${timezone}</span></div>`)}
      ${events.length ? html`<div class="quiet-text">on ${events.join(", ")}</div>` : null}
      ${events.length || workflow.schedules.length ? null : html`<span class="quiet-text">manual</span>`}
    </td>
    <td data-label=${next ? "next" : null}>${next ? html`<${RelativeTime} at=${next} />` : null}</td>
    <td data-label="last run">${workflow.last_run
      ? html`<a class="plain" href=${buildJobPath(workflow.last_run)}><${Status} status=${workflow.last_conclusion ?? workflow.last_status} /></a>
          ${" "}<${RelativeTime} at=${workflow.last_at} />`
      : html`<span class="quiet-text">none yet</span>`}</td>
    <td class="does">${maySubmit ? html`<${RunButton} workflow=${workflow} />` : null}</td>
  </tr>`;
}

/** A button that starts a workflow manually, showing a form first if it has inputs. */
function RunButton({ workflow }) {
  const [inputs, setInputs] = useState([]);
  const dialog = useRef(null);
  const isManual = workflow.events.includes(MANUAL_EVENT);
  if (!isManual && (IS_REMOTE || !workflow.schedules.length)) return null;
  const onPress = async () => {
    const declaredInputs = isManual ? (await get(`/v1/registrations/inputs?name=${encodeURIComponent(workflow.name)}`)).inputs : [];
    if (!declaredInputs.length && !IS_REMOTE) return startWorkflow(workflow, {});
    setInputs(declaredInputs);
    dialog.current.showModal();
  };
  return html`<${Button} onPress=${onPress}>Run now<//>
    <dialog ref=${dialog} aria-label="Run ${getTitle(workflow)}">
      <h2>Run ${getTitle(workflow)}</h2>
      <${Form} schema=${buildSchema(inputs)} button="Run" onSubmit=${(values) => startWorkflow(workflow, stringifyValues(values))}>
        <button type="button" onClick=${() => dialog.current.close()}>Cancel</button>
      <//>
    </dialog>`;
}

/** Convert workflow inputs to a JSON Schema for `Form`. */
function buildSchema(inputs) {
  const properties = Object.fromEntries(inputs.map((input) => [input.name, buildField(input)]));
  if (IS_REMOTE) properties[REF_FIELD] = { title: "Branch or tag, if not the default branch", type: "string" };
  return { properties, required: inputs.filter((input) => input.required).map((input) => input.name) };
}

function buildField({ name, type, options, description, default: defaultValue }) {
  const field = { title: description ? `${name}: ${description}` : name, default: defaultValue ?? undefined };
  if (type === "boolean") return { ...field, type, default: defaultValue === "true" };
  return type === "choice" ? { ...field, enum: options } : { ...field, type: type === "number" ? type : "string" };
}

/** Convert values to strings; the workflow's input declarations determine their types. */
const stringifyValues = (values) => Object.fromEntries(Object.entries(values).map(([name, value]) => [name, String(value)]));

async function startWorkflow(workflow, { [REF_FIELD]: ref, ...inputs }) {
  const isManual = workflow.events.includes(MANUAL_EVENT);
  const event = isManual ? MANUAL_EVENT : "schedule";
  const payload = isManual ? { ref } : { schedule: workflow.schedules[0].cron };
  const { outcomes } = await post("/v1/triggers", { event, payload, inputs, workflow: workflow.name });
  if (!outcomes[0].run) throw new Error(`not started: ${outcomes[0].reason}`);
  navigate(buildJobPath(outcomes[0].run));
}
