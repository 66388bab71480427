// Forms generated from JSON Schema, for `input` steps and workflow inputs.

import { ErrorMessage, html, useAction } from "./components.js";

/** A form that passes its values, typed according to the schema, to `onSubmit`. Input survives re-renders. */
export function Form({ schema, button, onSubmit, children = null }) {
  const fields = Object.entries(schema.properties ?? {});
  const { busy, error, run } = useAction(onSubmit);
  const submit = (event) => {
    event.preventDefault();
    run(readValues(event.target, fields));
  };
  return html`<form class="form" onSubmit=${submit}>
    ${fields.map(([name, field]) => html`<${Field} key=${name} name=${name} schema=${field}
      required=${schema.required?.includes(name)} />`)}
    <div class="buttons"><button type="submit" class="main" aria-disabled=${busy}>${button}</button>${children}</div>
    <${ErrorMessage} error=${error} />
  </form>`;
}

function Field({ name, schema, required = false }) {
  const { title = name, type, format, default: defaultValue } = schema;
  const attributes = { name, required };
  if (type === "boolean") {
    return html`<label class="check"><input type="checkbox" name=${name} defaultChecked=${defaultValue === true} /> ${title}</label>`;
  }
  if (schema.enum) {
    return html`<${LabeledField} title=${title} required=${required}><select ...${attributes}>
      ${required && defaultValue !== undefined ? null : html`<option value="" />`}
      ${schema.enum.map((option, index) => html`<option key=${index} value=${index} selected=${isEqual(option, defaultValue)}>
        ${formatValue(option)}</option>`)}
    </select><//>`;
  }
  if (format === "multiline") {
    return html`<${LabeledField} title=${title} required=${required}>
      <textarea ...${attributes} rows="4" minlength=${schema.minLength} maxlength=${schema.maxLength} defaultValue=${defaultValue ?? ""} /><//>`;
  }
  const isNumber = type === "number" || type === "integer";
  return html`<${LabeledField} title=${title} required=${required}>
    <input ...${attributes} type=${isNumber ? "number" : "text"} step=${type === "integer" ? 1 : "any"} min=${schema.minimum} max=${schema.maximum}
      minlength=${schema.minLength} maxlength=${schema.maxLength} defaultValue=${defaultValue ?? ""} autocomplete="off" /><//>`;
}

const LabeledField = ({ title, required, children }) =>
  html`<label>
    <span>${title} ${required ? null : html`<span class="quiet-text">(optional)</span>`}</span>${children}
  </label>`;

/** Return the form's values by field name, omitting empty fields. */
function readValues(form, fields) {
  const values = {};
  for (const [name, schema] of fields) {
    const field = form.elements.namedItem(name);
    if (schema.type === "boolean") values[name] = field.checked;
    else if (field.value === "") continue;
    else if (schema.enum) values[name] = schema.enum[Number(field.value)];
    else values[name] = schema.type === "number" || schema.type === "integer" ? Number(field.value) : field.value;
  }
  return values;
}

/** Format a value for display. */
export const formatValue = (value) => (typeof value === "string" ? value : JSON.stringify(value));
const isEqual = (a, b) => JSON.stringify(a) === JSON.stringify(b);
