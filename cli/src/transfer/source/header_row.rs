//! Heuristics for whether the first row of a table is a header. Most of them are not conclusive: if
//! the row only looks like a header, the import asks the user to decide with `--header`.

/// Common column names, used to recognize a header row. Both fields of a row must be in this list,
/// because a row such as `host`, `db1` may well be a record.
const COLUMN_NAMES: &str = "\
    account,address,amount,capital,category,city,code,color,colour,comment,count,country,currency,customer,date,\
    department,description,domain,email,e-mail,field,file,first name,group,host,hostname,id,ip,item,key,kind,label,\
    language,last name,link,login,mail,name,note,notes,number,order,owner,password,path,phone,port,price,product,quantity,\
    region,role,size,sku,state,status,street,surname,text,time,timestamp,title,token,total,type,uid,unit,url,user,user id,\
    username,uuid,k,v,value,version,zip,zone";

/// Words that often end a compound column name, such as the `at` in `created_at`.
const COLUMN_NAME_SUFFIXES: &str = "at,body,content,data,hash,json,message,option,param,parameter,payload,rows,setting,slug,tag,val,variable";

/// Detects a header by comparing the first row of a table with the following rows.
#[derive(Clone, Debug, Default)]
pub(in crate::transfer) struct HeaderDetector {
    /// For the first row: whether each field is a number, and whether both fields are common column
    /// names.
    first_row: Option<([bool; 2], bool)>,
    /// For each column, whether all fields after the first row are numbers. `None` until there is a
    /// second row.
    numeric_columns: Option<[bool; 2]>,
    /// For the first row: whether both fields are valid database identifiers, and whether both are
    /// or end with common column names.
    sql_like: (bool, bool),
    /// The number of rows after the first and, for each column, whether all of those rows contain
    /// data that cannot be a column name, such as URLs, dates or JSON.
    structured: (u64, [bool; 2]),
}

impl HeaderDetector {
    pub(in crate::transfer) fn add(&mut self, row: [&[u8]; 2]) {
        if self.first_row.is_none() {
            self.sql_like = (row.into_iter().all(is_identifier), is_header_like(row));
            self.structured = (0, [true; 2]);
        } else {
            let ((rows, [keys, values]), [key, value]) = (self.structured, row);
            self.structured = (
                rows + 1,
                [keys && is_structured(key), values && is_structured(value)],
            );
        }

        match (self.first_row.is_some(), self.numeric_columns) {
            (false, _) => {
                self.first_row = Some((row.map(is_number), row.into_iter().all(is_column_name)));
            }
            (true, None) => self.numeric_columns = Some(row.map(is_number)),
            (true, Some([keys, values])) => {
                let [key, value] = row;
                self.numeric_columns = Some([keys && is_number(key), values && is_number(value)]);
            }
        }
    }

    /// Returns whether the first row is certainly a header: it consists of common column names, and
    /// all following keys are numbers.
    ///
    /// As a record, the row would be the only one with a non-numeric key. It also cannot be the
    /// first record of an export, because exports are sorted and numbers sort first.
    pub(in crate::transfer) const fn is_certain(&self) -> bool {
        matches!(
            (&self.first_row, self.numeric_columns),
            (Some(([false, _], true)), Some([true, _]))
        )
    }

    /// Returns whether the first row is probably a header: it has typical column names, or it has
    /// words in a column that otherwise contains numbers, addresses, dates or similar data.
    pub(in crate::transfer) fn is_likely(&self) -> bool {
        let (Some((first, has_common_names)), Some(below)) = (self.first_row, self.numeric_columns)
        else {
            return false;
        };
        let is_word_above = |(first, below): (bool, bool)| !first && below;
        let ((are_identifiers, are_names), (rows, structured)) = (self.sql_like, self.structured);
        let is_above_structured = are_identifiers && rows > 1 && structured.contains(&true);
        has_common_names
            || are_names
            || is_above_structured
            || first.into_iter().zip(below).any(is_word_above)
    }
}

/// Returns whether `field` is a number. Accepts a decimal comma (3,5), as used in much of Europe.
fn is_number(field: &[u8]) -> bool {
    let text = String::from_utf8_lossy(field.trim_ascii()).replace(',', ".");
    text.contains(|ch: char| ch.is_ascii_digit()) && text.parse::<f64>().is_ok()
}

/// Returns whether both fields look like column names: each is a common name, ends with one
/// (`option_name`, `metaValue`), or is an SQL function call (`COUNT(*)`).
pub(super) fn is_header_like(row: [&[u8]; 2]) -> bool {
    let ends_with_name = |field: &[u8]| {
        let word = last_word(field).to_ascii_lowercase();
        let is_suffix = COLUMN_NAME_SUFFIXES
            .split(',')
            .any(|ending| ending.as_bytes() == word);
        is_identifier(field) && (is_suffix || is_column_name(&word) || field.ends_with(b")"))
    };
    row.into_iter()
        .all(|field| is_column_name(field) || ends_with_name(field))
}

/// Returns whether `field` could be the name of a column.
pub(super) fn may_be_name(field: &[u8]) -> bool {
    let text = String::from_utf8_lossy(field.trim_ascii());
    text.starts_with(|first: char| first.is_alphabetic() || first == '_') && !is_structured(field)
}

fn last_word(field: &[u8]) -> &[u8] {
    let word = field
        .rsplit(|byte| *byte == b'_')
        .next()
        .unwrap_or_default();
    let is_case_boundary = |pair: &[u8]| matches!(pair, [b'a'..=b'z', b'A'..=b'Z']);
    let boundary = word.windows(2).rposition(is_case_boundary);
    boundary.and_then(|at| word.get(at + 1..)).unwrap_or(word)
}

fn is_identifier(field: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphabetic() || b"_(*)".contains(byte);
    field.first().is_some_and(u8::is_ascii_alphabetic) && field.iter().all(is_allowed)
}

/// Returns whether `field` looks like an email address, a URL, JSON, a date, a hash or `NULL`.
fn is_structured(field: &[u8]) -> bool {
    let is_hex_or_date_byte = |byte: &u8| byte.is_ascii_hexdigit() || b"-:. TZ".contains(byte);
    let is_hex_or_date =
        field.iter().all(is_hex_or_date_byte) && field.iter().any(u8::is_ascii_digit);
    let is_address = field.contains(&b'@') || field.windows(3).any(|part| part == b"://");
    is_hex_or_date || is_address || field == b"NULL" || matches!(field, [b'{' | b'[', ..])
}

fn is_column_name(field: &[u8]) -> bool {
    let text = String::from_utf8_lossy(field.trim_ascii()).to_lowercase();
    let text = text.replace('_', " ");
    COLUMN_NAMES.split(',').any(|name| name == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_names_above_numeric_keys_are_certainly_a_header() {
        for (rows, is_certain) in [
            ([["id", "name"], ["7", "ann"]], true),
            ([["type", "user"], ["size", "5"]], false),
            ([["host", "db1"], ["7", "8080"]], false),
            ([["1", "name"], ["2", "ann"]], false),
        ] {
            let mut detector = HeaderDetector::default();
            for [key, value] in rows {
                detector.add([key.as_bytes(), value.as_bytes()]);
            }
            assert_eq!(detector.is_certain(), is_certain, "{rows:?}");
        }
    }

    #[test]
    fn column_names_or_words_above_numbers_are_probably_a_header() {
        for (rows, is_likely) in [
            ([["host", "port"], ["db1", "x"]], true),
            ([["sku", "7 days"], ["a", "5"]], true),
            ([["a", "1"], ["b", "2"]], false),
            ([["host", "db1"], ["name", "x"]], false),
            ([["set-1", "one"], ["set-2", "two"]], false),
        ] {
            let mut detector = HeaderDetector::default();
            for [key, value] in rows {
                detector.add([key.as_bytes(), value.as_bytes()]);
            }
            assert_eq!(detector.is_likely(), is_likely, "{rows:?}");
        }
    }
}
